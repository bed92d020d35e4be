package plugin_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/cni"
	"github.com/heddle-net/heddle/overlay/plugin/netavark"
)

var update = flag.Bool("update", false, "rewrite the transcripts")

// node is a fake daemon that has the network "app" and records the changes requested of it.
type node struct {
	own     []overlay.Endpoint
	changes []string
	err     error
}

func (n *node) note(what string, request any) {
	b, _ := json.Marshal(request)
	n.changes = append(n.changes, what+" "+string(b))
}

func (n *node) Attach(ctx context.Context, r overlay.AttachRequest) (reply overlay.AttachReply, err error) {
	if _, err := n.Network(ctx, r.Network); err != nil {
		return reply, err
	}
	n.note("attach", r)
	reply.Endpoint = overlay.Endpoint{
		Name: r.Name, NetworkID: "a1", Interface: r.IfName, Labels: r.Labels, Publish: r.Publish, State: overlay.EndpointReady,
		MAC:  cmp.Or(r.MAC, overlay.MAC{2, 0, 0, 0, 0, 1}),
		IPv4: netip.PrefixFrom(cmp.Or(r.IP, netip.MustParseAddr("10.0.0.2")), 24), IPv6: netip.PrefixFrom(r.IP6, 64),
	}
	gateways := []netip.Addr{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("fd00::1")}
	reply.Settings = overlay.Settings{Gateways: gateways, DefaultRoute: true, Nameservers: gateways[:1], Search: []string{"heddle.internal"}}
	n.own = append(n.own, reply.Endpoint)
	return reply, nil
}

func (n *node) Detach(_ context.Context, r overlay.DetachRequest) (overlay.DetachReply, error) {
	n.note("detach", r)
	n.own = slices.DeleteFunc(n.own, func(e overlay.Endpoint) bool { return e.Name == r.Name })
	return overlay.DetachReply{}, nil
}

func (n *node) Endpoints(context.Context, bool) ([]overlay.Endpoint, error) {
	return slices.Clone(n.own), n.err
}

func (n *node) Network(_ context.Context, ref string) (row overlay.NetworkRow, err error) {
	if ref == "full" || ref == "extended" {
		row.Name, row.IPAM.Config = ref, []overlay.IPAMConfigRow{
			{Subnet: netip.MustParsePrefix("10.0.0.0/29"), Addresses: 5, InUse: 5},
			{Subnet: netip.MustParsePrefix("fd00::/64"), Addresses: 1 << 60, InUse: 5},
		}
		if ref == "extended" {
			row.IPAM.Config = append(row.IPAM.Config, overlay.IPAMConfigRow{Subnet: netip.MustParsePrefix("10.0.1.0/29"), Addresses: 5, InUse: 4})
		}
		return row, nil
	}
	if ref != "app" {
		return row, overlay.Errorf(overlay.NotFound, "no such network")
	}
	row.Name, row.IPAM.Config = ref, []overlay.IPAMConfigRow{{Subnet: netip.MustParsePrefix("10.0.0.0/24"), Gateway: netip.MustParseAddr("10.0.0.1")}}
	return row, n.err
}

func (n *node) CreateNetwork(_ context.Context, s overlay.NetworkSpec) (row overlay.NetworkRow, err error) {
	if err := cmp.Or(n.err, s.Validate()); err != nil {
		return row, err
	}
	n.note("create", s)
	row = overlay.NetworkRow{Name: s.Name, Driver: s.Driver, EnableIPv6: s.IPv6, Internal: s.Internal, Encrypted: s.Encrypted, Options: s.Options}
	for _, s := range s.Subnets {
		row.IPAM.Config = append(row.IPAM.Config, overlay.IPAMConfigRow{Subnet: s.Prefix, Gateway: s.Gateway, IPRange: s.Range})
	}
	return row, nil
}

type entryPoint func(context.Context, plugin.Process) int

// call runs a plugin. The line consists of variables and arguments, followed by " < " and the
// input.
func (n *node) call(ctx context.Context, run entryPoint, line string) (out string, code int) {
	words, input, _ := strings.Cut(line, " < ")
	env, b := map[string]string{}, &bytes.Buffer{}
	p := plugin.Process{Env: func(k string) string { return env[k] }, In: strings.NewReader(input), Out: b, Version: "v1"}
	p.Node = func(socket string) plugin.Node {
		if socket != "" {
			return &node{err: overlay.Errorf(overlay.Unavailable, "the daemon is unreachable")}
		}
		return n
	}
	for w := range strings.FieldsSeq(words) {
		if k, v, is := strings.Cut(w, "="); is {
			env[k] = v
		} else {
			p.Args = append(p.Args, w)
		}
	}
	n.changes = nil
	code = run(ctx, p)
	return b.String(), code
}

// replay checks a transcript, in which "$ " introduces a call and the indented lines below it are
// its effects and reply. The calls also seed a fuzz test, which checks that replies are JSON and
// that a failed call changes nothing.
func replay(f *testing.F, file string, run entryPoint) {
	want, err := os.ReadFile(file)
	if err != nil {
		f.Fatal(err)
	}
	var got bytes.Buffer
	n := &node{own: []overlay.Endpoint{{Name: "by-hand", Interface: "eth0"}}}
	for line := range strings.Lines(string(want)) {
		if !strings.HasPrefix(line, "  ") {
			got.WriteString(line)
		}
		if call, is := strings.CutPrefix(line, "$ "); is {
			f.Add(call)
			out, code := n.call(f.Context(), run, call)
			for _, l := range append(n.changes, fmt.Sprintf("exit %d %s", code, out)) {
				fmt.Fprintf(&got, "  %s\n", strings.TrimSpace(l))
			}
		}
	}
	if *update {
		if err := os.WriteFile(file, got.Bytes(), 0o644); err != nil {
			f.Fatal(err)
		}
	} else if d := gocmp.Diff(string(want), got.String()); d != "" {
		f.Fatalf("%s differs (-update rewrites it):\n%s", file, d)
	}
	f.Fuzz(func(t *testing.T, call string) {
		n := &node{}
		out, code := n.call(t.Context(), run, call)
		if (out != "" || code != 0) && !json.Valid([]byte(out)) || code != 0 && len(n.changes) > 0 {
			t.Errorf("exit %d after %q: %s", code, n.changes, out)
		}
	})
}

func FuzzCNI(f *testing.F)      { replay(f, "testdata/cni.txt", cni.Run) }
func FuzzNetavark(f *testing.F) { replay(f, "testdata/netavark.txt", netavark.Run) }

func TestOversizedInputIsRejected(t *testing.T) {
	for call, run := range map[string]entryPoint{"CNI_COMMAND=ADD": cni.Run, "create": netavark.Run} {
		out, code := new(node).call(t.Context(), run, call+" < "+strings.Repeat(" ", 16<<20+1))
		if code != 1 || !strings.Contains(out, "more than 16 MiB") {
			t.Errorf("%s: exit %d, %s", call, code, out)
		}
	}
}

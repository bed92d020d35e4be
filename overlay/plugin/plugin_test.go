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
	"testing/fstest"

	gocmp "github.com/google/go-cmp/cmp"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/cni"
	"github.com/heddle-net/heddle/overlay/plugin/netavark"
)

var update = flag.Bool("update", false, "rewrite the transcripts")

// fakeNode is a fake daemon that has the network "app" and records the changes requested of it.
type fakeNode struct {
	plugin.Node // for the calls that no transcript makes

	endpoints []overlay.Endpoint
	changes   []string
	err       error
}

func (n *fakeNode) record(action string, request any) {
	b, _ := json.Marshal(request)
	n.changes = append(n.changes, action+" "+string(b))
}

func (n *fakeNode) Attach(ctx context.Context, r overlay.AttachRequest) (reply overlay.AttachReply, err error) {
	if _, err := n.Network(ctx, r.Network); err != nil {
		return reply, err
	}
	n.record("attach", r)
	reply.Endpoint = overlay.Endpoint{
		Name: r.Name, NetworkID: "a1", Interface: r.IfName, Labels: r.Labels, Publish: r.Publish, State: overlay.EndpointReady,
		MAC:  cmp.Or(r.MAC, overlay.MAC{2, 0, 0, 0, 0, 1}),
		IPv4: netip.PrefixFrom(cmp.Or(r.IP, netip.MustParseAddr("10.0.0.2")), 24), IPv6: netip.PrefixFrom(r.IP6, 64),
	}
	gateways := []netip.Addr{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("fd00::1")}
	reply.Settings = overlay.Settings{Gateways: gateways, DefaultRoute: true, Nameservers: gateways[:1], Search: []string{"heddle.internal"}}
	n.endpoints = append(n.endpoints, reply.Endpoint)
	return reply, nil
}

func (n *fakeNode) Detach(_ context.Context, r overlay.DetachRequest) (overlay.DetachReply, error) {
	n.record("detach", r)
	n.endpoints = slices.DeleteFunc(n.endpoints, func(e overlay.Endpoint) bool { return e.Name == r.Name })
	return overlay.DetachReply{}, nil
}

func (n *fakeNode) Endpoints(context.Context, bool) ([]overlay.Endpoint, error) {
	return slices.Clone(n.endpoints), n.err
}

func (n *fakeNode) Network(_ context.Context, ref string) (row overlay.NetworkRow, err error) {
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

func (n *fakeNode) CreateNetwork(_ context.Context, s overlay.NetworkSpec) (row overlay.NetworkRow, err error) {
	if err := cmp.Or(n.err, s.Validate()); err != nil {
		return row, err
	}
	n.record("create", s)
	row = overlay.NetworkRow{Name: s.Name, Driver: s.Driver, EnableIPv6: s.IPv6, Internal: s.Internal, Encrypted: s.Encrypted, Options: s.Options}
	for _, s := range s.Subnets {
		row.IPAM.Config = append(row.IPAM.Config, overlay.IPAMConfigRow{Subnet: s.Prefix, Gateway: s.Gateway, IPRange: s.Range, AuxiliaryAddresses: s.Aux})
	}
	return row, nil
}

type entryPoint func(context.Context, plugin.Process) int

// call runs a plugin. The line consists of variables and arguments, followed by " < " and the
// input.
func (n *fakeNode) call(ctx context.Context, run entryPoint, line string) (out string, code int) {
	words, input, _ := strings.Cut(line, " < ")
	env, b := map[string]string{}, &bytes.Buffer{}
	p := plugin.Process{Env: func(k string) string { return env[k] }, In: strings.NewReader(input), Out: b, Version: "v1"}
	var warnings strings.Builder
	p.Err, p.Root = &warnings, fstest.MapFS{}
	p.Node = func(socket string) plugin.Node {
		if socket != "" {
			return &fakeNode{err: overlay.Errorf(overlay.Unavailable, "the daemon is unreachable")}
		}
		return n
	}
	for w := range strings.FieldsSeq(words) {
		if k, v, ok := strings.Cut(w, "="); ok {
			env[k] = v
		} else {
			p.Args = append(p.Args, w)
		}
	}
	n.changes = nil
	code = run(ctx, p)
	n.changes = slices.AppendSeq(n.changes, strings.Lines(warnings.String()))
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
	n := &fakeNode{endpoints: []overlay.Endpoint{{Name: "by-hand", Interface: "eth0"}}}
	for line := range strings.Lines(string(want)) {
		if !strings.HasPrefix(line, "  ") {
			got.WriteString(line)
		}
		if call, ok := strings.CutPrefix(line, "$ "); ok {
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
		n := &fakeNode{}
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
		out, code := new(fakeNode).call(t.Context(), run, call+" < "+strings.Repeat(" ", 16<<20+1))
		if code != 1 || !strings.Contains(out, "more than 16 MiB") {
			t.Errorf("%s: exit %d, %s", call, code, out)
		}
	}
}

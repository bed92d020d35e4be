package kernel

import (
	"context"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

func TestPathTo(t *testing.T) {
	h := newUnderlayHosts(t, 1)[0]
	path := hostPath(h)
	ip(t, path, "link", "add", "other", "type", "bridge")
	ip(t, path, "link", "set", "other", "up")
	ip(t, path, "route", "add", "203.0.113.0/24", "dev", "other", "mtu", "1380")
	for to, want := range map[string]hostinfo.Path{vtep(7).String(): {Link: "eth0"}, "203.0.113.9": {Link: "other", MTU: 1380}} {
		if got, err := h.Host.PathTo(netip.MustParseAddr(to)); err != nil || got != want {
			t.Errorf("to %s: %+v, %v; want %+v", to, got, err, want)
		}
	}
	if p, err := h.Host.PathTo(netip.MustParseAddr("198.51.100.1")); err == nil {
		t.Errorf("got a path to an unroutable address: %+v", p)
	}
}

func TestSettings(t *testing.T) {
	h := newUnderlayHosts(t, 1)[0]
	const all, none = "net/ipv4/conf/all/rp_filter", "net/ipv4/conf/eth9/rp_filter"
	for _, value := range []string{"1", "2"} {
		mustInNetns(t, hostPath(h), func() error { return sysctl.Write([]sysctl.Setting{sysctl.Setting(all + "=" + value)}) })
		if got, err := h.Host.Settings(datapath.NS{}, all, none); err != nil || len(got) != 1 || got[all] != value {
			t.Errorf("settings %v, %v; want %s", got, err, value)
		}
	}
}

// The reported neighbour table limits match /proc/sys.
func TestNeighborTables(t *testing.T) {
	h := newUnderlayHosts(t, 1)[0]
	before, err := h.Host.NeighborTables()
	must(t, err)
	if len(before) != 2 || before[0].Six == before[1].Six {
		t.Fatalf("got tables %+v, want one per family", before)
	}
	for _, n := range before {
		name := map[bool]string{false: "ipv4", true: "ipv6"}[n.Six]
		if b, err := os.ReadFile("/proc/sys/net/" + name + "/neigh/default/gc_thresh3"); err == nil && strings.TrimSpace(string(b)) != strconv.Itoa(n.Limit) {
			t.Errorf("%s: limit = %d, want %s", name, n.Limit, b)
		}
		if n.Limit == 0 {
			t.Errorf("%s has no limit", name)
		}
	}
	for i := range 50 {
		ip(t, hostPath(h), "neigh", "add", vtep(100+i).String(), "lladdr", "02:00:00:00:00:01", "dev", "eth0", "nud", "permanent")
	}
	after, err := h.Host.NeighborTables()
	must(t, err)
	for i, n := range after {
		if !n.Six && n.Entries < 50 {
			t.Errorf("adding 50 entries changed the count from %d to %d", before[i].Entries, n.Entries)
		}
	}
}

func TestOffloads(t *testing.T) {
	h := newUnderlayHosts(t, 1)[0]
	got, err := h.Host.Offloads("eth0")
	must(t, err)
	for _, name := range []string{"tx-udp_tnl-segmentation", "tx-udp_tnl-csum-segmentation", "tx-checksum-ip-generic"} {
		if o, ok := got[name]; !ok || !o.On || o.Fixed {
			t.Errorf("%s: got %+v, %v; want it on and changeable", name, o, ok)
		}
	}
	if o := got["tx-fcoe-segmentation"]; !o.Fixed || o.On {
		t.Errorf("tx-fcoe-segmentation: got %+v, want it fixed off", o)
	}
	if _, err := h.Host.Offloads("eth9"); err == nil {
		t.Error("Offloads succeeded for a missing device")
	}
}

// ProbeMTU finds the path MTU even if a device on the path drops larger packets silently.
func TestProbeMTU(t *testing.T) {
	hosts := newUnderlayHosts(t, 2)
	ip(t, hostPath(hosts[1]), "addr", "add", "2001:db8::2/64", "dev", "eth0", "nodad")
	ip(t, hostPath(hosts[0]), "addr", "add", "2001:db8::1/64", "dev", "eth0", "nodad")
	sizes := []int{576, 1280, 1399, 1400, 1500, 1501}
	pass := func(to netip.Addr) []int {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), 600*time.Millisecond)
		defer cancel()
		got, err := hosts[0].Host.ProbeMTU(ctx, to, sizes)
		must(t, err)
		return got
	}
	for _, to := range []netip.Addr{vtep(1), netip.MustParseAddr("2001:db8::2")} {
		if got := pass(to); !slices.Equal(got, sizes[:5]) {
			t.Errorf("%s: got sizes %v, want all but the last", to, got)
		}
	}
	ip(t, hostPath(hosts[1]), "link", "set", "eth0", "mtu", "1400")
	for _, to := range []netip.Addr{vtep(1), netip.MustParseAddr("2001:db8::2")} {
		if got := pass(to); !slices.Equal(got, sizes[:4]) {
			t.Errorf("%s: unexpected sizes with a path MTU of 1400: %v", to, got)
		}
	}
	if got := pass(vtep(9)); len(got) > 0 {
		t.Errorf("got sizes %v for an unused address, want none", got)
	}
}

func TestListening(t *testing.T) {
	n := newNode(t)
	n.apply(t)
	l, err := n.Listening()
	if err != nil || l.Inotify != nil || l.Buffer < l.Wanted || l.Wanted == 0 {
		t.Errorf("unexpected result of Listening(): %+v, %v", l, err)
	}
	n.notifications.add(nil, true)
	if more, _ := n.Listening(); more.Lost != l.Lost+1 {
		t.Errorf("lost %d times, then %d", l.Lost, more.Lost)
	}
}

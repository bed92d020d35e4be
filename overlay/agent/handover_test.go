package agent

import (
	"errors"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/probes"
)

// attachHandover attaches a workload whose namespace a runtime creates later.
func attachHandover(t *testing.T, a *Agent, name, sandbox string, ip netip.Addr) (overlay.Endpoint, error) {
	t.Helper()
	r, err := a.Attach(t.Context(), overlay.AttachRequest{Name: name, Network: "blue", IP: ip, Sandbox: sandbox})
	return r.Endpoint, err
}

// workloadEnd returns the planned workload side of an endpoint's veth.
func (env *fakeEnv) workloadEnd(e overlay.Endpoint) (p datapath.Peer) {
	env.mu.Lock()
	defer env.mu.Unlock()
	for _, l := range env.config.Links {
		if l.Owner == datapath.Owner(e.ID) {
			p = l.Peer
		}
	}
	return p
}

// An interface stays on the host until the runtime moves it. The endpoint is then like any other,
// except that its addresses are not kept when it is lost.
func TestHandover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.inodes["/sandbox"], env.inodes["/never"] = noInode, noInode
		a, stop := start(t, env)
		e, err := attachHandover(t, a, "job", "/sandbox", netip.Addr{})
		if err != nil {
			t.Fatal(err)
		}
		if p := env.workloadEnd(e); !p.HandedOver || p.NS != (datapath.NS{}) || p.Name != e.Interface || !strings.HasPrefix(p.Name, handoverPrefix) {
			t.Errorf("before the handover, the interface is planned as %+v", p)
		}
		if _, err := attachHandover(t, a, "idle", "/never", netip.Addr{}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		stop() // the handover survives a restart
		a, stop = start(t, env)
		defer stop()
		env.set(func() { env.inodes["/sandbox"] = 5 })
		time.Sleep(time.Second)
		if p := env.workloadEnd(e); p.HandedOver || p.NS != (datapath.NS{Path: "/sandbox", Inode: 5}) || p.Name != "eth0" {
			t.Errorf("after the handover, the interface is planned as %+v", p)
		}
		time.Sleep(handoverTimeout)
		if remaining := env.endpoint(t, a, "idle"); remaining.Name != "" {
			t.Errorf("endpoint remains after the handover timed out: %+v", remaining)
		}
		env.set(func() { env.inodes["/sandbox"] = noInode })
		time.Sleep(2 * probes.NamespacePollInterval)
		if remaining := env.endpoint(t, a, "job"); remaining.Name != "" || len(env.saved.Endpoints) > 0 {
			t.Errorf("endpoint remains without its namespace: %+v", remaining)
		}
	})
}

// A network without interfaces rejects a handover.
func TestHandoverNeedsAnInterface(t *testing.T) {
	env := newFakeEnv()
	env.def.Driver = overlay.DriverNone
	a, _ := start(t, env)
	if _, err := attachHandover(t, a, "job", "/sandbox", netip.Addr{}); overlay.KindOf(err) != overlay.Unsupported || len(env.saved.Endpoints) > 0 {
		t.Errorf("got %v and stored endpoints %v", err, env.saved.Endpoints)
	}
}

// A reserved address goes only to the workload that it was reserved for.
func TestReserve(t *testing.T) {
	env := newFakeEnv()
	env.grantSize = 8
	a, _ := start(t, env)
	reserve := func(requested string) (netip.Addr, error) {
		t.Helper()
		var ip netip.Addr
		if requested != "" {
			ip = netip.MustParseAddr(requested)
		}
		return a.Reserve(t.Context(), blue, true, ip)
	}
	first, err := reserve("")
	if err != nil || first.String() != "10.20.0.2" {
		t.Fatal(first, err)
	}
	if e := attach(t, a, "web"); e.IPv4.Addr() == first {
		t.Errorf("reserved address %s was given to another workload", first)
	}
	if _, err := reserve(first.String()); overlay.KindOf(err) != overlay.Exists {
		t.Errorf("reserving an address twice: got %v, want kind Exists", err)
	}
	if _, err := reserve("10.99.0.1"); overlay.KindOf(err) != overlay.Invalid {
		t.Errorf("reserving an address outside the subnets: got %v, want kind Invalid", err)
	}
	if e, err := attachHandover(t, a, "job", "/sandbox", first); err != nil || e.IPv4.Addr() != first {
		t.Errorf("attach with the reserved address: got %s, %v", e.IPv4, err)
	}
	if err := a.Unreserve(t.Context(), blue, first); err != nil {
		t.Error(err)
	}
	if _, err := reserve(first.String()); overlay.KindOf(err) != overlay.Exists {
		t.Errorf("reserving a workload's address: got %v, want kind Exists", err)
	}
	second, err := reserve("10.20.0.7")
	if err != nil {
		t.Fatal(err)
	}
	if err := a.Unreserve(t.Context(), blue, second); err != nil {
		t.Error(err)
	}
	if _, err := reserve(second.String()); err != nil {
		t.Errorf("the returned address is not free: %v", err)
	}
}

// Publish changes an attached workload's ports atomically.
func TestPublishLater(t *testing.T) {
	env := newFakeEnv()
	env.listening = []datapath.Port{{Proto: "tcp", Port: 22}}
	a, _ := start(t, env)
	e := attach(t, a, "web")
	for _, tc := range []struct {
		ports []overlay.Publish
		kind  overlay.Kind
		want  int
	}{
		{[]overlay.Publish{tcpPort("", 8080, 80), tcpPort("", 0, 81)}, "", 2},
		{[]overlay.Publish{tcpPort("", 8080, 80)}, "", 1},
		{[]overlay.Publish{tcpPort("", 8081, 80), tcpPort("", 22, 22)}, overlay.InUse, 1},
		{nil, "", 0},
	} {
		err := a.Publish(t.Context(), e.ID, tc.ports)
		if err != nil && overlay.KindOf(err) != tc.kind || err == nil && tc.kind != "" {
			t.Errorf("Publish(%v): unexpected result %v", tc.ports, err)
		}
		if got := env.endpoint(t, a, "web").Publish; len(got) != tc.want || len(env.hostPorts()) != tc.want {
			t.Errorf("after Publish(%v): the endpoint has ports %v and the host %v", tc.ports, got, env.hostPorts())
		}
	}
	if err := a.Publish(t.Context(), "e9", nil); overlay.KindOf(err) != overlay.NotFound {
		t.Errorf("unknown endpoint: got %v", err)
	}
}

// Ports that the kernel rejects do not come back when the daemon restarts.
func TestRejectedPortsAreNotSaved(t *testing.T) {
	env := newFakeEnv()
	a, _ := start(t, env)
	e := attach(t, a, "web")
	if err := a.Publish(t.Context(), e.ID, []overlay.Publish{tcpPort("", 8080, 80)}); err != nil {
		t.Fatal(err)
	}

	rejected := errors.New("rejected")
	env.set(func() { env.linkErrs = map[datapath.Owner]error{datapath.Owner(e.Interface): rejected} })
	if err := a.Publish(t.Context(), e.ID, []overlay.Publish{tcpPort("", 9090, 80)}); !errors.Is(err, rejected) {
		t.Fatalf("got %v, want the kernel's error", err)
	}
	env.set(func() {
		if got := env.saved.Endpoints[0].Publish; len(got) != 1 || got[0] != tcpPort("", 8080, 80) {
			t.Errorf("saved ports = %v, want only 8080", got)
		}
	})
}

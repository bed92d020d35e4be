package cluster

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

func (k *fakeNode) Sightings(context.Context, []overlay.NodeID) (map[overlay.NodeID]rpc.Sighting, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.sightings, nil
}

func (h *host) ephemeralToken(after time.Duration) string {
	h.t.Helper()
	template := &overlay.NodeTemplate{Labels: map[string]string{"zone": "a"}, Ephemeral: after}
	reply, err := h.manager.CreateToken(ctx(h.t), overlay.TokenRequest{Role: overlay.Worker, Node: template})
	if err != nil {
		h.t.Fatal(err)
	}
	return reply.Token
}

// blackHole returns an address at which requests time out, as they do at a terminated host.
func blackHole(t *testing.T) netip.AddrPort {
	l, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(anyPort))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return netip.MustParseAddrPort(l.Addr().String())
}

func (h *host) admit(name, tok string, at netip.AddrPort) (overlay.Node, error) {
	reply, err := joinAt(ctx(h.t), h.port.Addr().String(), token(h.t, tok), newHost(h.t, name).request(at))
	return reply.Node, err
}

func (h *host) admitTerminated(name, tok string) overlay.Node {
	h.t.Helper()
	n, err := h.admit(name, tok, blackHole(h.t))
	if err != nil {
		h.t.Fatal(err)
	}
	h.fakeObserver.mu.Lock()
	defer h.fakeObserver.mu.Unlock()
	h.fakeObserver.down[n.ID] = true
	return n
}

func wantRefusal(t *testing.T, err error, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if err == nil || !strings.Contains(err.Error(), part) {
			t.Errorf("got %v, want an error with %q", err, part)
		}
	}
}

func TestTerminatedWorkersExhaustSubnet(t *testing.T) {
	t.Parallel()
	a, _ := newCluster(t)
	tok := a.ephemeralToken(0)
	live := join(t, a, "live", tok)
	if err := a.do("POST", "/v1/networks", spec("blue"), nil); err != nil {
		t.Fatal(err)
	}
	const terminated = 50
	for i, free := 0, 253; i < terminated; i++ {
		n, want := a.admitTerminated(fmt.Sprint("w", i), tok), free/(terminated-i)
		caller := rpc.WithCaller(ctx(t), rpc.Caller{Node: n.ID, Role: n.Role})
		if _, err := a.manager.Grant(caller, rpc.GrantRequest{Network: "blue", Want: want}); err != nil {
			t.Fatal(err)
		}
		free -= want
	}

	_, err := live.client.Grant(ctx(t), rpc.GrantRequest{Network: "blue"})
	wantRefusal(t, err, "no free addresses", "50 nodes", "heddle node rm")

	for i := range terminated {
		u := overlay.NodeUpdate{Labels: map[string]string{overlay.LabelEphemeral: "10s"}}
		if err := a.do("PATCH", fmt.Sprint("/v1/nodes/w", i), u, nil); err != nil {
			t.Fatal(err)
		}
	}
	last, _ := a.manager.findNode(fmt.Sprint("w", terminated-1))
	eventually(t, "a pending removal", func() bool { return a.manager.nodeRow(last, nil).Removal != nil })
	a.clock.Add(int64(20 * time.Second))
	eventually(t, "the removals", func() bool { return len(a.manager.state.View().Nodes) == 2 })
	eventually(t, "free addresses", func() bool { return len(a.manager.state.View().Fences()) == 0 })
	if _, err := live.client.Grant(ctx(t), rpc.GrantRequest{Network: "blue"}); err != nil {
		t.Error(err)
	}
}

func TestReplacementJoins(t *testing.T) {
	t.Parallel()
	a, plain := newCluster(t)
	tok := a.ephemeralToken(time.Hour)
	live := join(t, a, "live", tok)
	a.admitTerminated("permanent", plain.Token)
	live.node.set(func(k *fakeNode) {
		k.sightings = map[overlay.NodeID]rpc.Sighting{
			a.admitTerminated("cut-off", tok).ID: {Daemon: true},
			a.admitTerminated("stopped", tok).ID: {DataPaths: []overlay.DataPathState{overlay.DataPathSilent, overlay.DataPathLossy}},
		}
	})
	namesake, sameAddr := a.admitTerminated("w1", tok), a.admitTerminated("w2", tok)
	eventually(t, "silence", func() bool {
		v, _ := a.manager.ephemeral.verdict(sameAddr.ID)
		return v.Silent
	})

	for name, want := range map[string]string{
		"live": "already exists", "permanent": "already exists",
		"cut-off": "node live still reaches it)", "stopped": "still reaches its workloads",
	} {
		_, err := a.admit(name, tok, blackHole(t))
		wantRefusal(t, err, want)
	}

	wrong := token(t, tok)
	wrong.Secret[0]++
	_, err := a.admit("w2", wrong.Text(), sameAddr.Control)
	wantRefusal(t, err, "unknown join token")
	unproven := newHost(t, "w3").request(sameAddr.Control)
	wantRefusal(t, a.manager.checkAddressTakeover(a.manager.state.View(), unproven), "did not connect from it")

	for name, at := range map[string]netip.AddrPort{"w1": blackHole(t), "w3": sameAddr.Control} {
		if n, err := a.admit(name, tok, at); err != nil || n.Labels["zone"] != "a" || n.Ephemeral() != time.Hour {
			t.Errorf("%s joined with labels %v, %v", name, n.Labels, err)
		}
	}
	state := a.manager.StateFor(a.id.Node)
	if name := state.Nodes[namesake.ID].Name; !strings.HasPrefix(name, "w1-old-") || !state.Removed(sameAddr.ID) {
		t.Errorf("w1 is named %q, and w2 is removed: %v", name, state.Removed(sameAddr.ID))
	}
}

func TestEphemeralSettingsAreChecked(t *testing.T) {
	a, _ := newCluster(t)
	join(t, a, "n2", a.ephemeralToken(time.Hour))
	after := func(value string) map[string]string { return map[string]string{overlay.LabelEphemeral: value} }

	wantRefusal(t, a.do("PATCH", "/v1/nodes/n2", overlay.NodeUpdate{Role: overlay.Manager}, nil), "--label-rm heddle.ephemeral")
	wantRefusal(t, a.do("PATCH", "/v1/nodes/n2", overlay.NodeUpdate{Labels: after("soon")}, nil), "invalid duration")
	wantRefusal(t, a.do("PATCH", "/v1/nodes/n1", overlay.NodeUpdate{Labels: after("1h")}, nil), "only on workers")
	for want, r := range map[string]overlay.TokenRequest{
		"managers cannot": {Role: overlay.Manager, Node: &overlay.NodeTemplate{Ephemeral: time.Hour}},
		"at least 10s":    {Role: overlay.Worker, Node: &overlay.NodeTemplate{Ephemeral: -time.Hour}},
		"use --ephemeral": {Role: overlay.Worker, Node: &overlay.NodeTemplate{Labels: after("1h")}},
		"invalid label":   {Role: overlay.Worker, Node: &overlay.NodeTemplate{Labels: map[string]string{"": "a"}}},
	} {
		wantRefusal(t, a.do("POST", "/v1/tokens", r, nil), want)
	}

	permanent := overlay.NodeUpdate{Role: overlay.Manager, DropLabels: []string{overlay.LabelEphemeral}}
	if err := a.do("PATCH", "/v1/nodes/n2", permanent, nil); err != nil {
		t.Error(err)
	}
}

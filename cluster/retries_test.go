package cluster

import (
	"context"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

// A new leader may get a request that the previous one has applied. Each of these would fail its own
// checks by then.
func TestRetryOfAppliedRequestSucceeds(t *testing.T) {
	a, _ := newCluster(t)
	m := a.manager
	for _, name := range []string{"blue", "green"} {
		if _, err := m.CreateNetwork(ctx(t), spec(name)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := m.CreateService(ctx(t), web("blue")); err != nil {
		t.Fatal(err)
	}

	updateService := func(ref string, u overlay.ServiceUpdate) func(context.Context) (string, error) {
		return func(ctx context.Context) (string, error) {
			row, err := m.UpdateService(ctx, ref, u)
			return string(row.ID), err
		}
	}
	updateNetwork := func(u overlay.NetworkUpdate) func(context.Context) (string, error) {
		return func(ctx context.Context) (string, error) {
			row, err := m.UpdateNetwork(ctx, "blue", u)
			return string(row.ID), err
		}
	}
	subnet := overlay.Subnet{Prefix: netip.MustParsePrefix("10.99.0.0/24")}

	for _, request := range []struct {
		name string
		send func(context.Context) (id string, err error)
	}{
		{"add a service's network", updateService("web", overlay.ServiceUpdate{Networks: []overlay.NetworkID{"green"}})},
		{"drop a service's network", updateService("blue/web", overlay.ServiceUpdate{DropNetworks: []overlay.NetworkID{"blue"}})},
		{"add a subnet", updateNetwork(overlay.NetworkUpdate{Subnets: []overlay.Subnet{subnet}})},
		{"rename a network", updateNetwork(overlay.NetworkUpdate{Name: "red"})},
	} {
		first, err := request.send(rpc.WithRequest(ctx(t), request.name))
		if err != nil {
			t.Fatalf("%s: %v", request.name, err)
		}
		if again, err := request.send(rpc.WithRequest(ctx(t), request.name)); err != nil || again != first {
			t.Errorf("%s: the retry got %q, %v; want %q", request.name, again, err, first)
		}
	}
}

// The first copy of the request leaves nothing to reclaim for the second.
func TestRetryOfGrantThatReclaims(t *testing.T) {
	a, tok := newCluster(t)
	holder := join(t, a, "n2", tok.Token)
	createSmallNetwork(a)
	a.lease(1)
	holder.lease(4)
	asNode := rpc.WithCaller(ctx(t), rpc.Caller{Node: a.id.Node, Role: overlay.Manager})

	for idle, request := range map[string]rpc.GrantRequest{
		"10.9.0.4": {Network: "small", Addrs: []netip.Addr{netip.MustParseAddr("10.9.0.4")}},
		"10.9.0.5": {Network: "small", Want: 1},
	} {
		holder.node.set(func(k *fakeNode) { k.idle = []netip.Addr{netip.MustParseAddr(idle)} })
		if _, err := a.manager.Grant(rpc.WithRequest(asNode, idle), request); err != nil {
			t.Fatal(err)
		}

		holder.node.set(func(k *fakeNode) { k.idle = nil })
		if _, err := a.manager.Grant(rpc.WithRequest(asNode, idle), request); err != nil {
			t.Errorf("the retry of %+v failed: %v", request, err)
		}
	}
}

// Both copies of a slow request can pass the check for an earlier result, so this test starts after it.
func TestRetryOfUpdateThatReclaims(t *testing.T) {
	a, tok := newCluster(t)
	holder := join(t, a, "n2", tok.Token)
	createSmallNetwork(a)
	holder.lease(5)
	wanted := []netip.Addr{netip.MustParseAddr("10.9.0.5")}
	update := overlay.NetworkUpdate{Allow: overlay.Allowance{Addresses: wanted}}
	small, err := a.manager.networks.findNetwork("small")
	if err != nil {
		t.Fatal(err)
	}

	for attempt, idle := range [][]netip.Addr{wanted, nil} {
		holder.node.set(func(k *fakeNode) { k.idle = idle })
		if _, err := a.manager.networks.commitUpdate(rpc.WithRequest(ctx(t), "allow"), small, update); err != nil {
			t.Fatalf("attempt %d failed: %v", attempt+1, err)
		}
	}
}

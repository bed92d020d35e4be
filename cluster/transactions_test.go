package cluster

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

func (h *host) transact(steps ...overlay.Step) error {
	_, err := calls.Client{Send: h.client.Do}.Transact(h.t.Context(), overlay.Transaction{Steps: steps})
	return err
}

func networkStep(name string) overlay.Step {
	return overlay.Step{CreateNetwork: &overlay.NetworkWithPolicy{Spec: spec(name)}}
}

func TestRefusedStepChangesNothing(t *testing.T) {
	manager, tok := newCluster(t)
	worker := join(t, manager, "n2", tok.Token)
	publish := func(port uint16, proto string) overlay.Step {
		s := web("blue")
		s.Publish = []overlay.Publish{{Port: port, Target: 80, Proto: proto, Mode: overlay.PublishIngress}}
		return overlay.Step{CreateService: &s}
	}
	withPolicy := networkStep("red")
	withPolicy.CreateNetwork.Policy = &overlay.NetworkPolicy{Mode: overlay.PolicyEnforce}
	record := &overlay.NetworkUpdate{Labels: map[string]string{overlay.LabelPolicyOwner: "a"}}

	for _, c := range []struct {
		from *host
		step overlay.Step
		want string
	}{
		{manager, networkStep("blue"), "already exists"},
		{manager, publish(5379, "udp"), "WireGuard"},
		{manager, overlay.Step{}, "0 requests"},
		{manager, overlay.Step{Ref: "n2", UpdateNode: &overlay.NodeUpdate{Role: overlay.Manager}}, "only the labels"},
		{worker, overlay.Step{Ref: "blue", RemoveService: true, RemovePolicy: true}, "2 requests"},
		{worker, publish(22, "tcp"), "workers may publish only"},
		{worker, withPolicy, "not permitted on a worker"},
		{worker, overlay.Step{Ref: "blue", RemovePolicy: true}, "not permitted on a worker"},
		{worker, overlay.Step{Ref: "blue", UpdateNetwork: record}, "cannot set the label"},
	} {
		if got := fmt.Sprint(c.from.transact(networkStep("blue"), c.step)); !strings.Contains(got, c.want) || !strings.Contains(got, "step 2") {
			t.Errorf("got %s, want %q", got, c.want)
		}
		if manager.manager.state.View().CountNetworks() > 0 {
			t.Fatalf("%s: the first step was made", c.want)
		}
	}
}

func TestTransactionRetryIsNoConflict(t *testing.T) {
	a, _ := newCluster(t)
	create := overlay.Transaction{If: map[string]string{overlay.VersionOfNetwork + "blue": ""}, Steps: []overlay.Step{networkStep("blue")}}
	for range 2 {
		if results, err := a.manager.Transact(rpc.WithRequest(ctx(t), "first"), create); err != nil || len(results) != 1 {
			t.Fatalf("got %v, %v", results, err)
		}
	}
	if err := a.do("POST", "/v1/transactions", create, nil); overlay.KindOf(err) != overlay.Conflict {
		t.Errorf("another request got %v", err)
	}
}

func TestTransactionReclaimsAllowedAddresses(t *testing.T) {
	a, tok := newCluster(t)
	b := join(t, a, "n2", tok.Token)
	createSmallNetwork(a)
	b.lease(5)
	idle := []netip.Addr{netip.MustParseAddr("10.9.0.5")}
	b.node.set(func(k *fakeNode) { k.idle = idle })

	err := a.transact(overlay.Step{Ref: "small", UpdateNetwork: &overlay.NetworkUpdate{Allow: overlay.Allowance{Addresses: idle}}})
	if n, _ := a.manager.state.NetworkNamed("small"); err != nil || len(n.Allow.Addresses) != 1 {
		t.Errorf("got %+v, %v", n.Allow, err)
	}
}

// The request is larger than httpjson.MaxBody.
func TestLargeTransactionIsOneRevision(t *testing.T) {
	const networks, each = 40, 100
	var steps []overlay.Step
	for i := range networks {
		steps = append(steps, networkStep(fmt.Sprint("n", i)))
		for j := range each {
			s := overlay.ServiceSpec{Name: fmt.Sprint("s", j), Mode: overlay.ModeVIP, Labels: map[string]string{"a": strings.Repeat("b", 250)}}
			steps = append(steps, overlay.Step{CreateService: &overlay.ServiceRequest{Network: fmt.Sprint("n", i), ServiceSpec: s}})
		}
	}

	a, _ := newCluster(t)
	if err := a.transact(steps...); err != nil {
		t.Fatal(err)
	}
	first, _ := a.manager.state.NetworkNamed("n0")
	together := 0
	for _, s := range a.manager.state.View().Services() {
		if s.Created == first.Created {
			together++
		}
	}
	if together != networks*each {
		t.Errorf("%d services were created with the first network", together)
	}
}

package docker

import (
	"context"
	"testing"
)

func (n *fakeNode) LacksNetwork(_ context.Context, dockerID string) bool {
	return dockerID == n.forgotten
}

func TestOnlyExistingDockerNetworksKeepANetwork(t *testing.T) {
	const second = "5ec0d0000000"
	for forgotten, wantKept := range map[string]bool{net1: false, "": true} {
		n, d := driverWithNetwork(t)
		n.forgotten = forgotten
		post(t, d, "NetworkDriver.CreateNetwork", `{"NetworkID":"`+second+`","Options":{"com.docker.network.generic":{"heddle.id":"a1"}}}`)
		post(t, d, "NetworkDriver.DeleteNetwork", `{"NetworkID":"`+second+`"}`)

		_, isKept := n.networks["a1"]
		_, isMapped := d.NetworkOf(net1)
		if isKept != wantKept || isMapped != wantKept || d.IsFormerNetwork(net1) == wantKept || !d.IsFormerNetwork(second) {
			t.Errorf("Docker lacks %q: kept = %t, want %t; the state is %+v", forgotten, isKept, wantKept, n.state)
		}
	}
}

func TestDeleteNetworkKeepsWhatOthersNeed(t *testing.T) {
	for name, tc := range map[string]struct {
		labels map[string]string
		kept   bool
	}{
		"created with heddle":    {nil, true},
		"used by this host":      {map[string]string{LabelNetwork: net1, UsageLabel("self"): "n1"}, false},
		"used by another host":   {map[string]string{LabelNetwork: net1, UsageLabel("self"): "n1", UsageLabel("other"): "n2"}, true},
		"used by a removed node": {map[string]string{LabelNetwork: net1, UsageLabel("removed"): "n3"}, false},
	} {
		n, d := driverWithNetwork(t)
		def := n.networks["a1"]
		def.Labels = tc.labels
		n.networks["a1"] = def
		if code, reply := post(t, d, "NetworkDriver.DeleteNetwork", `{"NetworkID":"`+net1+`"}`); code != 200 {
			t.Errorf("%s: %s", name, reply)
		}
		def, kept := n.networks["a1"]
		if kept != tc.kept || def.Labels[UsageLabel("self")] != "" || len(n.state.Networks) > 0 {
			t.Errorf("%s: kept = %t, want %t; labels %v, state %v", name, kept, tc.kept, def.Labels, n.state.Networks)
		}
	}
}

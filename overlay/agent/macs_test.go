package agent

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

const third = overlay.NodeID("cc000000000000000000000000000000")

// claim returns a node's claim for an endpoint.
func claim(node overlay.NodeID, endpoint, ip string, mac overlay.MAC) *overlay.Claim {
	return &overlay.Claim{Record: overlay.Record{
		Network: blue, Owner: node, Endpoint: overlay.EndpointID(endpoint), Workload: endpoint, MAC: mac, IPs: []netip.Addr{netip.MustParseAddr(ip)},
	}}
}

// vtepsFor returns the VTEPs of the planned FDB entries for a MAC address.
func (env *fakeEnv) vtepsFor(mac overlay.MAC) (to []string) {
	env.mu.Lock()
	defer env.mu.Unlock()
	for _, f := range env.config.FDB {
		if overlay.MAC(f.MAC) == mac {
			to = append(to, f.VTEP.String())
		}
	}
	return to
}

// A node that claims a MAC address already in use receives none of its frames, and the conflict is
// reported.
func TestFirstClaimantKeepsMAC(t *testing.T) {
	env := newFakeEnv()
	env.cluster.Nodes[other], env.cluster.Nodes[third] = overlay.Node{ID: other, Name: "node-b", Number: 2}, overlay.Node{ID: third, Name: "node-c", Number: 1}
	env.nodes = map[overlay.NodeID]overlay.NodeRecord{third: {Name: "node-c", DataPath4: netip.MustParseAddr("192.0.2.3"), MTU: 1500}}
	a, _ := start(t, env)
	local := attach(t, a, "web")
	db := overlay.MAC{2, 1, 1, 1, 1, 1}
	honest := claim(other, "db", "10.20.0.9", db)
	setClaims := func(claims ...*overlay.Claim) {
		t.Helper()
		env.set(func() { env.claims = claims })
		_ = a.do(t.Context(), func(st *state) { st.replan() })
	}
	setClaims(honest)
	for _, tt := range []struct {
		name  string
		mac   overlay.MAC
		to    string
		first string
	}{
		{"another node's workload", db, "192.0.2.2", "db on node-b"},
		{"a local workload", local.MAC, "invalid IP", ""},
		{"the gateway", overlay.MAC(plan.GatewayMAC), "", "the gateway"},
		{"another node's router", routerOf(t, env, other), "192.0.2.2", "node node-b itself"},
		{"this node's router", overlay.MAC{0xfe, 0xaa}, "", "node node-a itself"},
	} {
		setClaims(honest, claim(third, "evil", "10.20.0.10", tt.mac))
		if got := strings.Join(env.vtepsFor(tt.mac), " "); got != tt.to {
			t.Errorf("%s: its frames go to %q, want %q", tt.name, got, tt.to)
		}
		lines := a.Conflicts(t.Context())
		if tt.first != "" && (len(lines) != 1 || !strings.Contains(lines[0].String(), "evil on node-c") || !strings.Contains(lines[0].String(), tt.first+" had first")) {
			t.Errorf("%s: unexpected conflicts %q", tt.name, lines)
		}
	}
	setClaims(claim(third, "evil", "10.20.0.10", db))
	if got := env.vtepsFor(db); !slices.Equal(got, []string{"192.0.2.3"}) || len(a.Conflicts(t.Context())) > 0 {
		t.Errorf("after the first claimant left, frames go to %v and disputes are %v", got, a.Conflicts(t.Context()))
	}
	_, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "duplicate", Network: "blue", MAC: db})
	if overlay.KindOf(err) != overlay.Exists || !strings.Contains(err.Error(), "evil on node-c already uses --mac 02:01:01:01:01:01") {
		t.Errorf("attach with a MAC in use on another node: got %v, want kind Exists", err)
	}
}

// routerOf returns the MAC address of a node's router.
func routerOf(t *testing.T, env *fakeEnv, id overlay.NodeID) overlay.MAC {
	t.Helper()
	for mac, owner := range plan.ReservedMACs(env.Nodes()) {
		if owner == "node "+env.Nodes()[id].Name+" itself" {
			return mac
		}
	}
	t.Fatalf("node %s has no router", id)
	return overlay.MAC{}
}

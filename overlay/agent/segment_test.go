package agent

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// newMacvlanEnv returns a test environment whose network blue is a macvlan on eth0.
func newMacvlanEnv() *fakeEnv {
	env := newFakeEnv()
	env.def.Driver, env.def.Options = overlay.DriverMacvlan, map[string]string{"parent": "eth0"}
	return env
}

// Other machines on a segment may use leased addresses. An attach skips them silently unless it
// requested one.
func TestAttachSkipsAddressesUsedOnSegment(t *testing.T) {
	env := newMacvlanEnv()
	for _, ip := range []string{"10.20.0.2", "10.20.0.3", "fd00:20::4", "10.20.0.5"} { // covers the whole first lease
		env.usedOnSegment = append(env.usedOnSegment, netip.MustParseAddr(ip))
	}
	a, _ := start(t, env)
	if got := attach(t, a, "web"); got.IPv4.String() != "10.20.0.6/24" || got.IPv6.String() != "fd00:20::6/64" {
		t.Errorf("got addresses %s and %s, want the first unused ones (.6 and ::6)", got.IPv4, got.IPv6)
	}
	env.set(func() { env.usedOnSegment = append(env.usedOnSegment, netip.MustParseAddr("10.20.0.7")) })
	if ip, err := a.Reserve(t.Context(), blue, true, netip.Addr{}); ip.String() != "10.20.0.8" || err != nil {
		t.Errorf("Reserve = %s, %v; want 10.20.0.8", ip, err)
	}
	_, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "db", Network: "blue", IP: env.usedOnSegment[0]})
	if err == nil || !strings.Contains(err.Error(), "10.20.0.2 is in use") {
		t.Errorf("requesting a used address: got %v", err)
	}
}

// Probing from a parent interface does not detect its own subinterfaces, so the agent must track
// their addresses.
func TestAddressesAreUniquePerParent(t *testing.T) {
	env := newMacvlanEnv()
	a, _ := start(t, env)
	err := a.do(t.Context(), func(st *state) {
		st.network("red").def = overlay.Network{ID: "red", NetworkSpec: env.def.NetworkSpec}
		st.network("red").def.Name = "red"
		st.endpoints["e1"] = &endpoint{Row: Row{ID: "e1", Network: "red", Workload: "other", IPs: []netip.Addr{netip.MustParseAddr("10.20.0.2")}}}
	})
	if err != nil {
		t.Fatal(err)
	}
	if got := attach(t, a, "web"); got.IPv4.String() != "10.20.0.3/24" {
		t.Errorf("got address %s, want 10.20.0.3/24", got.IPv4)
	}
	_, err = a.Attach(t.Context(), overlay.AttachRequest{Name: "db", Network: "blue", IP: netip.MustParseAddr("10.20.0.2")})
	if err == nil || !strings.Contains(err.Error(), "in use by other in network red") {
		t.Errorf("requesting a used address: got %v", err)
	}
}

// A workload cannot be attached to two networks with overlapping subnets.
func TestAttachRejectsOverlappingNetworks(t *testing.T) {
	env := newFakeEnv()
	a, _ := start(t, env)
	exists := func(subnet string) {
		t.Helper()
		if err := a.do(t.Context(), func(st *state) {
			st.network("red").def = overlay.Network{ID: "red", NetworkSpec: overlay.NetworkSpec{Name: "red", Driver: overlay.DriverBridge, Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix(subnet)}}}}
			st.endpoints["e1"] = &endpoint{Row: Row{ID: "e1", Network: "red", Workload: "web", Namespace: datapath.NS{Path: "/run/netns/shared", Inode: 7}}}
		}); err != nil {
			t.Fatal(err)
		}
	}
	for subnet, ok := range map[string]bool{"10.20.0.0/24": false, "10.20.0.128/25": false, "10.0.0.0/8": false, "10.20.1.0/24": true} {
		exists(subnet)
		for _, r := range []overlay.AttachRequest{{Name: "web", Connect: true}, {Name: "sidecar", Netns: "/run/netns/shared"}, {Name: "docker", Sandbox: "/run/netns/shared"}} {
			r.Network = "blue"
			_, err := a.Attach(t.Context(), r)
			if ok && err != nil || !ok && (err == nil || !strings.Contains(err.Error(), "networks red ("+subnet+") and blue (10.20.0.0/24)") || !strings.Contains(err.Error(), "--subnet")) {
				t.Errorf("%s, in a network with %s: %v", r.Name, subnet, err)
			}
			if err == nil {
				_ = detach(t.Context(), a, r.Name, "blue")
			}
		}
	}
}

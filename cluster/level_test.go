package cluster

import (
	"fmt"
	"maps"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

// preLevelHello returns the hello of a build that predates feature levels.
func preLevelHello() overlay.Hello {
	reads := maps.Clone(overlay.Reads())
	delete(reads, "level")
	return overlay.Hello{Version: "0.1.0", Reads: reads}
}

// While a manager supports only level 1, later features are rejected.
func TestOldManagerHoldsBackFeatureLevel(t *testing.T) {
	a, _ := newClusterAtLevel(t, 1, preLevelHello())
	small := overlay.NetworkSpec{
		Name: "small", Driver: overlay.DriverOverlay, IPv4: true,
		Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.1.0.0/30")}},
	}
	if err := a.do("POST", "/v1/networks", small, nil); err != nil {
		t.Fatal(err)
	}
	wantError := func(what string, err error, kind overlay.Kind, words ...string) {
		t.Helper()
		if overlay.KindOf(err) != kind {
			t.Errorf("%s: %s: %v", what, overlay.KindOf(err), err)
			return
		}
		for _, word := range words {
			if !strings.Contains(err.Error(), word) {
				t.Errorf("%s: the error does not say %q: %v", what, word, err)
			}
		}
	}
	update := func() error {
		return a.do("PATCH", "/v1/networks/small",
			overlay.NetworkUpdate{Labels: map[string]string{"a": "b"}}, nil)
	}
	blocked := []string{
		"requires feature level 2", "upgrade heddle on n1 (heddle 0.1.0, supports level 1)",
	}
	wantError("update a network", update(), overlay.Unsupported, append(blocked, "updating a network")...)
	wantError("add a pool",
		a.do("PATCH", "/v1/cluster",
			overlay.ClusterUpdate{
				AddPools: []netip.Prefix{netip.MustParsePrefix("10.200.0.0/16")},
			}, nil), overlay.Unsupported, append(blocked, "adding an address pool")...)

	tok := func(role overlay.Role) string {
		t.Helper()
		var tok overlay.TokenReply
		if err := a.do("POST", "/v1/tokens", overlay.TokenRequest{Role: role}, &tok); err != nil {
			t.Fatal(err)
		}
		return tok.Token
	}
	w := join(t, a, "w", tok(overlay.Worker))
	wantError("an encrypted network",
		a.do("POST", "/v1/networks",
			overlay.NetworkSpec{
				Name: "secure", Driver: overlay.DriverOverlay, IPv4: true, Encrypted: true,
			}, nil),
		overlay.Unsupported, "creating an encrypted network requires feature level 3")
	wantError("a service", a.do("POST", "/v1/services", web("small"), nil), overlay.Unsupported,
		"creating or changing a service requires feature level 4", "upgrade heddle on n1")
	if m := a.manager.state.Level(); m != 1 || a.clusterState().Level != 1 {
		t.Errorf("level = %d, and %d in the node's copy; want 1", m, a.clusterState().Level)
	}

	a.fakeObserver.setHello(a, hello)
	eventually(t, "newest level", func() bool { return w.clusterState().Level == overlay.Level })
	if err := update(); err != nil {
		t.Error(err)
	}

	// From now on, a level 1 node can only be a worker.
	old := newHost(t, "old")
	r := old.request(netip.MustParseAddrPort("127.0.0.9:4000"))
	r.Hello = preLevelHello()
	_, err := joinAt(ctx(t), a.port.Addr().String(), token(t, tok(overlay.Manager)), r)
	wantError("join as a manager", err, overlay.Unsupported, "old (heddle 0.1.0, supports level 1)",
		fmt.Sprint("feature level ", overlay.Level), "upgrade heddle on it")
	if _, err := joinAt(ctx(t), a.port.Addr().String(), token(t, tok(overlay.Worker)),
		r); err != nil {
		t.Error(err)
	}
	a.fakeObserver.setHello(old, preLevelHello())
	encrypted := overlay.NetworkSpec{
		Name: "secure", Driver: overlay.DriverOverlay, IPv4: true, Encrypted: true,
	}
	if err := a.do("POST", "/v1/networks", encrypted, nil); err != nil {
		t.Error(err)
	}
	asOldNode := rpc.WithCaller(ctx(t), rpc.Caller{Node: old.id.Node})
	_, err = a.manager.Grant(asOldNode, rpc.GrantRequest{Network: "secure"})
	wantError("a lease for a node that would not encrypt",
		err, overlay.Unsupported, "network secure is encrypted", "heddle 0.1.0")
	restricted := overlay.ServiceRequest{Network: "closed", ServiceSpec: overlay.ServiceSpec{
		Name: "few", Mode: overlay.ModeVIP,
		Policy: overlay.Policy{AllowFrom: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}},
	}}
	wantError("--allow-from with a node that would ignore it", a.do("POST", "/v1/services", restricted, nil),
		overlay.Unsupported, "source allowlist", "upgrade heddle on old")
	a.fakeObserver.setHello(old, hello)
	closed := overlay.NetworkSpec{Name: "closed", Driver: overlay.DriverOverlay, IPv4: true}
	if err := a.do("POST", "/v1/networks", closed, nil); err != nil {
		t.Error(err)
	}
	if err := a.do("POST", "/v1/services", restricted, nil); err != nil {
		t.Error(err)
	}
	a.fakeObserver.setHello(old, preLevelHello())
	_, err = a.manager.Grant(asOldNode, rpc.GrantRequest{Network: "closed"})
	wantError("a lease for such a node", err, overlay.Unsupported, "uses --allow-from", "heddle 0.1.0")
	promote := func(ref string) error {
		return a.do("PATCH", "/v1/nodes/"+ref, overlay.NodeUpdate{Role: overlay.Manager}, nil)
	}
	wantError("promote", promote("old"), overlay.Unsupported, "old (heddle 0.1.0, supports level 1)",
		fmt.Sprint("feature level ", overlay.Level), "upgrade heddle on it")
	if err := promote("w"); err != nil {
		t.Error(err)
	}
}

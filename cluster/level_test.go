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

// before returns the hello of a build that predates feature levels.
func before() overlay.Hello {
	reads := maps.Clone(overlay.Reads())
	delete(reads, "level")
	return overlay.Hello{Version: "0.1.0", Reads: reads}
}

// While a manager supports only level 1, later features are rejected.
func TestOldManagerHoldsBackFeatureLevel(t *testing.T) {
	a, _ := foundAt(t, 1, before())
	small := overlay.NetworkSpec{
		Name: "small", Driver: overlay.DriverOverlay, IPv4: true,
		Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.1.0.0/30")}},
	}
	if err := a.do("POST", "/v1/networks", small, nil); err != nil {
		t.Fatal(err)
	}
	want := func(what string, err error, kind overlay.Kind, words ...string) {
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
	waits := []string{
		"requires feature level 2", "upgrade heddle on n1 (heddle 0.1.0, supports level 1)",
	}
	want("update a network", update(), overlay.Unsupported, append(waits, "updating a network")...)
	want("add a pool",
		a.do("PATCH", "/v1/cluster",
			overlay.ClusterUpdate{
				AddPools: []netip.Prefix{netip.MustParsePrefix("10.200.0.0/16")},
			}, nil), overlay.Unsupported, append(waits, "adding an address pool")...)

	tok := func(role overlay.Role) string {
		t.Helper()
		var tok overlay.TokenReply
		if err := a.do("POST", "/v1/tokens", overlay.TokenRequest{Role: role}, &tok); err != nil {
			t.Fatal(err)
		}
		return tok.Token
	}
	w := join(t, a, "w", tok(overlay.Worker))
	want("an encrypted network",
		a.do("POST", "/v1/networks",
			overlay.NetworkSpec{
				Name: "sealed", Driver: overlay.DriverOverlay, IPv4: true, Encrypted: true,
			}, nil),
		overlay.Unsupported, "creating an encrypted network requires feature level 3")
	want("a service", a.do("POST", "/v1/services", web("small"), nil), overlay.Unsupported,
		"creating or changing a service requires feature level 4", "upgrade heddle on n1")
	if m := a.manager.state.Level(); m != 1 || a.facts().Level != 1 {
		t.Errorf("level = %d, and %d in the node's copy; want 1", m, a.facts().Level)
	}

	a.view.says(a, hello)
	eventually(t, "newest level", func() bool { return w.facts().Level == overlay.Level })
	if err := update(); err != nil {
		t.Error(err)
	}

	// From now on, a level 1 node can only be a worker.
	old := newHost(t, "old")
	r := old.request(netip.MustParseAddrPort("127.0.0.9:4000"))
	r.Hello = before()
	_, err := joinAt(ctx(t), a.port.Addr().String(), token(t, tok(overlay.Manager)), r)
	want("join as a manager", err, overlay.Unsupported, "old (heddle 0.1.0, supports level 1)",
		fmt.Sprint("feature level ", overlay.Level), "upgrade heddle on it")
	if _, err := joinAt(ctx(t), a.port.Addr().String(), token(t, tok(overlay.Worker)),
		r); err != nil {
		t.Error(err)
	}
	a.view.says(old, before())
	sealed := overlay.NetworkSpec{
		Name: "sealed", Driver: overlay.DriverOverlay, IPv4: true, Encrypted: true,
	}
	if err := a.do("POST", "/v1/networks", sealed, nil); err != nil {
		t.Error(err)
	}
	asks := rpc.WithCaller(ctx(t), rpc.Caller{Node: old.id.Node})
	_, err = a.manager.Grant(asks, rpc.GrantRequest{Network: "sealed"})
	want("a lease for a node that would not encrypt",
		err, overlay.Unsupported, "network sealed is encrypted", "heddle 0.1.0")
	few := overlay.ServiceRequest{Network: "closed", ServiceSpec: overlay.ServiceSpec{
		Name: "few", Mode: overlay.ModeVIP,
		Policy: overlay.Policy{AllowFrom: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}},
	}}
	want("--allow-from with a node that would ignore it", a.do("POST", "/v1/services", few, nil),
		overlay.Unsupported, "source allowlist", "upgrade heddle on old")
	a.view.says(old, hello)
	closed := overlay.NetworkSpec{Name: "closed", Driver: overlay.DriverOverlay, IPv4: true}
	if err := a.do("POST", "/v1/networks", closed, nil); err != nil {
		t.Error(err)
	}
	if err := a.do("POST", "/v1/services", few, nil); err != nil {
		t.Error(err)
	}
	a.view.says(old, before())
	_, err = a.manager.Grant(asks, rpc.GrantRequest{Network: "closed"})
	want("a lease for such a node", err, overlay.Unsupported, "uses --allow-from", "heddle 0.1.0")
	promote := func(ref string) error {
		return a.do("PATCH", "/v1/nodes/"+ref, overlay.NodeUpdate{Role: overlay.Manager}, nil)
	}
	want("promote", promote("old"), overlay.Unsupported, "old (heddle 0.1.0, supports level 1)",
		fmt.Sprint("feature level ", overlay.Level), "upgrade heddle on it")
	if err := promote("w"); err != nil {
		t.Error(err)
	}
}

package cluster

import (
	"context"
	"crypto/ed25519"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/maintenance"
)

// fakeNode is a fake node backend that releases the addresses that the test marks as idle.
type fakeNode struct {
	key ed25519.PrivateKey

	mu              sync.Mutex
	lease           overlay.Lease
	idle            []netip.Addr
	used            map[netip.Addr]string
	hung            bool
	removalApplied  bool
	releaseRequests int

	lacksKeys   bool
	keyRequests int
	takeKeys    func(context.Context, uint64) error

	listening []overlay.KeptPort // ports of local processes
	sightings map[overlay.NodeID]rpc.Sighting
}

func (*fakeNode) Survey(context.Context, maintenance.SurveyRequest) (maintenance.Survey, error) {
	return nil, nil
}

func (*fakeNode) Bypassing(context.Context, overlay.EgressIP) ([]string, error) { return nil, nil }

func (k *fakeNode) PortsInUse(
	_ context.Context, ports []overlay.Publish,
) (kept []overlay.KeptPort, _ error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, l := range k.listening {
		if slices.ContainsFunc(ports, func(p overlay.Publish) bool {
			return p.Proto == l.Proto && p.Has(l.Port)
		}) {
			kept = append(kept, l)
		}
	}
	return kept, nil
}

func (*fakeNode) ConfirmUnlockKey(context.Context, uint64) error { return nil }

func (k *fakeNode) ConfirmKeys(ctx context.Context, revision uint64) error {
	k.mu.Lock()
	k.keyRequests++
	lacks := k.lacksKeys
	k.mu.Unlock()
	if lacks {
		return overlay.Errorf(overlay.Unavailable, "not yet")
	}
	return k.takeKeys(ctx, revision)
}

// withholdKeyConfirmation sets whether the node fails to confirm new keys.
func (k *fakeNode) withholdKeyConfirmation(on bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.lacksKeys = on
}

func (k *fakeNode) keyRequestCount() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.keyRequests
}

func (k *fakeNode) Release(
	ctx context.Context, r overlay.ReleaseRequest,
) (reply overlay.ReleaseReply, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.releaseRequests++
	if k.hung {
		<-ctx.Done()
		return reply, ctx.Err()
	}
	reply.InUse = k.used
	release := overlay.Release{V: 1, Place: k.lease.Place, Network: r.Network, Node: k.lease.Node}
	for _, a := range k.idle {
		named := len(r.Addrs) == 0 || slices.Contains(r.Addrs, a)
		if index, ok := k.lease.Granted(a); ok && named &&
			len(release.Grants) < max(r.Want, len(r.Addrs)) {
			release.Grants = append(release.Grants, overlay.GrantedRange{First: a, Last: a, Index: index})
		}
	}
	if len(release.Grants) == 0 {
		return reply, nil
	}
	s, err := overlay.Sign(overlay.DomainRelease, k.key, release)
	reply.Release = &s
	return reply, err
}

func (k *fakeNode) AwaitRemoval(context.Context, overlay.NodeID) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.removalApplied {
		return nil
	}
	return overlay.Errorf(overlay.Unavailable, "not yet")
}

func (k *fakeNode) set(f func(*fakeNode)) {
	k.mu.Lock()
	defer k.mu.Unlock()
	f(k)
}

// lease requests addresses for the host in the network small, a /29 with five usable addresses.
func (h *host) lease(want int) (l overlay.Lease) {
	h.t.Helper()
	g, err := h.client.Grant(ctx(h.t), rpc.GrantRequest{Network: "small", Want: want})
	if err != nil {
		h.t.Fatal(err)
	}
	if err := g.Leases[h.id.Node].Decode(overlay.DomainLease, &l); err != nil {
		h.t.Fatal(err)
	}
	h.node.set(func(k *fakeNode) { k.lease = l })
	return l
}

func createSmallNetwork(h *host) {
	h.t.Helper()
	s := overlay.NetworkSpec{
		Name: "small", Driver: overlay.DriverOverlay, IPv4: true,
		Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.9.0.0/29")}},
	}
	if err := h.do("POST", "/v1/networks", s, nil); err != nil {
		h.t.Fatal(err)
	}
}

func TestIdleAddressesAreReclaimed(t *testing.T) {
	a, tok := newCluster(t)
	b, c := join(t, a, "n2", tok.Token), join(t, a, "n3", tok.Token)
	createSmallNetwork(a)
	a.lease(1) // .2
	b.lease(4) // .3 to .6
	at := func(i byte) netip.Addr { return netip.AddrFrom4([4]byte{10, 9, 0, i}) }
	grant := func(r rpc.GrantRequest) (string, error) {
		r.Network = "small"
		g, err := c.client.Grant(ctx(t), r)
		if err != nil {
			return "", err
		}
		var l overlay.Lease
		if err := g.Leases[c.id.Node].Decode(overlay.DomainLease, &l); err != nil {
			t.Fatal(err)
		}
		return fmt.Sprint(l.Grants[len(l.Grants)-1].First), nil
	}
	expectRefusal := func(what string, r rpc.GrantRequest, parts ...string) {
		t.Helper()
		_, err := grant(r)
		if err == nil {
			t.Fatalf("%s: granted, want a refusal", what)
		}
		for _, p := range parts {
			if err != nil && !strings.Contains(err.Error(), p) {
				t.Errorf("%s: %q lacks %q", what, err, p)
			}
		}
	}
	if _, err := grant(rpc.GrantRequest{Spare: true}); overlay.KindOf(err) != overlay.NotFound ||
		b.node.releaseRequests > 0 {
		t.Errorf("a spare request asked b %d times: %v", b.node.releaseRequests, err)
	}
	expectRefusal("everything is in use", rpc.GrantRequest{Want: 1}, "all are leased")

	b.node.set(func(k *fakeNode) { k.idle = []netip.Addr{at(5)} })
	if got, err := grant(rpc.GrantRequest{Want: 1}); err != nil || got != "10.9.0.5" {
		t.Errorf("idle address of b: %s, %v", got, err)
	}
	expectRefusal("in use, by name", rpc.GrantRequest{Addrs: []netip.Addr{at(4)}}, "leased to node n2")
	b.node.set(func(k *fakeNode) { k.used = map[netip.Addr]string{at(4): "web"} })
	expectRefusal("in use, by name", rpc.GrantRequest{Addrs: []netip.Addr{at(4)}}, "10.9.0.4",
		"in use by web on node n2")
	b.node.set(func(k *fakeNode) { k.idle = []netip.Addr{at(6)} })
	if got, err := grant(rpc.GrantRequest{Addrs: []netip.Addr{at(6)}}); err != nil ||
		got != "10.9.0.6" {
		t.Errorf("requested idle address of b: %s, %v", got, err)
	}
	a.node.set(func(k *fakeNode) { k.idle = []netip.Addr{at(2)} })
	if got, err := grant(rpc.GrantRequest{}); err != nil || got != "10.9.0.2" {
		t.Errorf("idle address of the manager itself: %s, %v", got, err)
	}
	b.shutdown()
	expectRefusal("b is stopped", rpc.GrantRequest{Want: 1}, "n2", "is unreachable", "heddle node rm n2")
	expectRefusal("b is stopped", rpc.GrantRequest{Addrs: []netip.Addr{at(3)}}, "10.9.0.3", "n2",
		"is unreachable", "heddle node rm n2")
}

func TestReclaimFromHungNode(t *testing.T) {
	a, tok := newCluster(t)
	b := join(t, a, "n2", tok.Token)
	createSmallNetwork(a)
	b.lease(5)
	b.node.set(func(k *fakeNode) { k.hung = true })
	_, err := a.client.Grant(ctx(t), rpc.GrantRequest{Network: "small", Want: 1})
	if err == nil || !strings.Contains(err.Error(), "heddle node rm n2") {
		t.Errorf("got %v, want the manager's refusal before the client times out", err)
	}
}

// An address that workloads are to be allowed is reclaimed if it is idle in a node's lease.
func TestAllowedAddressesAreReclaimed(t *testing.T) {
	a, tok := newCluster(t)
	b := join(t, a, "n2", tok.Token)
	createSmallNetwork(a)
	b.lease(5)
	at := netip.MustParseAddr("10.9.0.5")
	u := overlay.NetworkUpdate{Allow: overlay.Allowance{Addresses: []netip.Addr{at}}}
	b.node.set(func(k *fakeNode) { k.used = map[netip.Addr]string{at: "web"} })
	if err := a.do("PATCH", "/v1/networks/small", u, nil); err == nil ||
		!strings.Contains(err.Error(), "in use by web on node n2") {
		t.Errorf("an address in use: %v", err)
	}
	b.node.set(func(k *fakeNode) { k.used, k.idle = nil, []netip.Addr{at} })
	var row overlay.NetworkRow
	if err := a.do("PATCH", "/v1/networks/small", u, &row); err != nil ||
		len(row.IPAM.Config) != 1 || row.IPAM.Config[0].Leased != 4 {
		t.Errorf("an idle address: %+v, %v", row.IPAM, err)
	}
}

func TestNodeReleasesAddresses(t *testing.T) {
	a, tok := newCluster(t)
	b := join(t, a, "n2", tok.Token)
	createSmallNetwork(a)
	l := b.lease(5)
	r := overlay.Release{V: 1, Place: l.Place, Network: l.Network, Node: l.Node, Grants: l.Grants}
	forged, _ := overlay.Sign(overlay.DomainRelease, a.id.Key, r)
	if _, err := b.client.Release(ctx(t), forged); overlay.KindOf(err) != overlay.Denied {
		t.Errorf("a release signed by another node: %v", err)
	}
	s, _ := overlay.Sign(overlay.DomainRelease, b.id.Key, r)
	g, err := b.client.Release(ctx(t), s)
	var left overlay.Lease
	if err != nil || g.Leases[b.id.Node].Decode(overlay.DomainLease, &left) != nil ||
		len(left.Grants) > 0 {
		t.Errorf("lease after releasing everything = %+v, %v; want it empty", left, err)
	}
}

// The addresses of a removed node are freed once every participant has applied the removal, or
// after a timeout if the removal was forced.
func TestFencesAreLifted(t *testing.T) {
	for _, force := range []bool{false, true} {
		t.Run(fmt.Sprintf("force %v", force), func(t *testing.T) {
			a, tok := newCluster(t)
			b, c := join(t, a, "n2", tok.Token), join(t, a, "n3", tok.Token)
			createSmallNetwork(a)
			b.lease(4)
			c.lease(1)
			path := "/v1/nodes/n2"
			if force {
				path += "?force=1"
			} else {
				a.fakeObserver.mu.Lock()
				a.fakeObserver.down[b.id.Node] = true
				a.fakeObserver.mu.Unlock()
			}
			b.shutdown()
			if err := a.do("DELETE", path, nil, nil); err != nil {
				t.Fatal(err)
			}
			own := fences{consensus: a.manager.consensus, nodeClient: a.manager.nodeClient}
			fences := func() []state.Fence { return a.manager.state.View().Fences() }
			if err := own.lift(ctx(t)); err != nil || len(fences()) != 1 {
				t.Fatalf("the fence was lifted too early: %v, %v", fences(), err)
			}
			if force {
				a.clock.Store(int64(forcedFenceTimeout + time.Minute))
			} else {
				c.node.set(func(k *fakeNode) { k.removalApplied = true })
			}
			eventually(t, "the fence to be lifted", func() bool {
				return own.lift(ctx(t)) == nil && len(fences()) == 0
			})
			for range 4 {
				a.lease(1)
			}
		})
	}
}

// If only the IP range is full, the error does not claim that all addresses are leased.
func TestFullRangeIsExplained(t *testing.T) {
	a, tok := newCluster(t)
	b := join(t, a, "n2", tok.Token)
	for _, tc := range []struct{ name, label, ipRange, want string }{
		{"compose", "docker.network", "10.9.0.8/29", "IP range 10.9.0.8/29: unless a network uses heddle's IPAM driver"},
		{"ranged", "team", "10.9.0.8/29", "a larger --ip-range"},
		{"whole", "docker.network", "10.9.0.0/28", "all are leased"},
	} {
		subnet := overlay.Subnet{Prefix: netip.MustParsePrefix("10.9.0.0/28"), Range: netip.MustParsePrefix(tc.ipRange)}
		spec := overlay.NetworkSpec{
			Name: tc.name, Driver: overlay.DriverOverlay, IPv4: true,
			Subnets: []overlay.Subnet{subnet}, Labels: map[string]string{tc.label: "x"},
		}
		if err := a.do("POST", "/v1/networks", spec, nil); err != nil {
			t.Fatal(err)
		}

		all := rpc.GrantRequest{Network: tc.name, Want: 16}
		if _, err := b.client.Grant(ctx(t), all); err != nil {
			t.Fatal(err)
		}
		if _, err := b.client.Grant(ctx(t), all); err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s: got %v, want an error containing %q", tc.name, err, tc.want)
		}

		// The cause is the same once the rest of the subnet is leased, as it is after containers have used it.
		rest := rpc.GrantRequest{Network: tc.name}
		for last := byte(2); last < 8; last++ {
			rest.Addrs = append(rest.Addrs, netip.AddrFrom4([4]byte{10, 9, 0, last}))
		}
		if _, err := b.client.Grant(ctx(t), rest); err != nil {
			t.Fatal(err)
		}
		if _, err := b.client.Grant(ctx(t), all); err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s, with the rest leased: got %v, want an error containing %q", tc.name, err, tc.want)
		}
	}
}

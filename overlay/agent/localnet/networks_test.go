package localnet

import (
	"crypto/ed25519"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/immutable"
)

const self = overlay.NodeID("aa0102030405000000000000000000ff")

var key = ed25519.NewKeyFromSeed(make([]byte, 32))

// memStore is an in-memory Store.
type memStore struct{ State }

func (d *memStore) SaveLocalNetworks(s State) error   { d.State = s; return nil }
func (d *memStore) LoadLocalNetworks() (State, error) { return d.State, nil }

func open(t *testing.T, d *memStore, routes ...string) *Networks {
	t.Helper()
	calls := byte(0)
	n, err := Open(Config{
		Store: d, Updates: wake.New(),
		Routes: func() (all []netip.Prefix, _ error) {
			for _, r := range routes {
				all = append(all, netip.MustParsePrefix(r))
			}
			return all, nil
		},
		Random: func(b []byte) { calls++; b[0], b[1] = byte(len(d.Networks)), calls },
	})
	if err == nil {
		err = n.SetSelf(Self{self, "a", key})
	}
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func spec(name string, subnets ...string) overlay.NetworkSpec {
	s := overlay.NetworkSpec{Name: name, Driver: overlay.DriverBridge, IPv4: true, IPv6: true}
	for _, p := range subnets {
		s.Subnets = append(s.Subnets, overlay.Subnet{Prefix: netip.MustParsePrefix(p)})
	}
	return s
}

// mustCreate creates a network and returns its ID and subnets.
func mustCreate(t *testing.T, n *Networks, s overlay.NetworkSpec) (id overlay.NetworkID, subnets string) {
	t.Helper()
	row, err := n.Create(s)
	if err != nil {
		t.Fatal(err)
	}
	var all []string
	for _, c := range row.IPAM.Config {
		all = append(all, c.Subnet.String()+" via "+c.Gateway.String())
	}
	return row.ID, strings.Join(all, ", ")
}

func TestSubnetsAreChosen(t *testing.T) {
	n := open(t, &memStore{}, "10.96.0.0/24", "10.96.2.0/25")
	for _, tt := range []struct {
		spec overlay.NetworkSpec
		want string
	}{
		{spec("one"), "10.96.1.0/24 via 10.96.1.1, fdaa:102:304::/64 via fdaa:102:304::1"},
		{spec("two"), "10.96.3.0/24 via 10.96.3.1, fdaa:102:304:1::/64 via fdaa:102:304:1::1"},
		{spec("three", "10.20.0.0/16"), "10.20.0.0/16 via 10.20.0.1, fdaa:102:304:2::/64 via fdaa:102:304:2::1"},
	} {
		if _, got := mustCreate(t, n, tt.spec); got != tt.want {
			t.Errorf("%s has %s, want %s", tt.spec.Name, got, tt.want)
		}
	}
}

func TestCreateRejectsInvalidSpecs(t *testing.T) {
	n := open(t, &memStore{})
	mustCreate(t, n, spec("one"))
	tight := spec("tight", "10.20.0.0/30")
	tight.Subnets[0].Aux = map[string]netip.Addr{"a": netip.MustParseAddr("10.20.0.1"), "b": netip.MustParseAddr("10.20.0.2")}
	for _, tt := range []struct {
		spec    overlay.NetworkSpec
		kind    overlay.Kind
		wantErr string
	}{
		{spec("one"), overlay.Exists, "heddle network rm one"},
		{tight, overlay.Invalid, "gateway"},
		{spec("no name"), overlay.Invalid, "no name"},
	} {
		if _, err := n.Create(tt.spec); overlay.KindOf(err) != tt.kind || !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%s: %v, want %v and %q", tt.spec.Name, err, tt.kind, tt.wantErr)
		}
	}
}

// A granted address is not granted again until it is released, even after a restart.
func TestGrants(t *testing.T) {
	d := &memStore{}
	n := open(t, d)
	id, _ := mustCreate(t, n, spec("one", "10.20.0.0/29", "fd00:20::/64"))
	granted := func(n *Networks) (all []string) {
		f := StateSource{Networks: n}.State()
		var l overlay.Lease
		if err := f.Leases[id][self].Decode(overlay.DomainLease, &l); err != nil {
			t.Fatal(err)
		}
		for _, g := range l.Grants {
			if g.First.Is4() {
				all = append(all, g.First.String()+"-"+g.Last.String())
			}
		}
		return all
	}
	grant := func(want int, addrs ...string) error {
		var named []netip.Addr
		for _, a := range addrs {
			named = append(named, netip.MustParseAddr(a))
		}
		_, err := Control{Networks: n}.Grant(t.Context(), "one", want, named, overlay.MAC{})
		return err
	}
	for _, tt := range []struct {
		want int
		addr []string
		has  string
		kind overlay.Kind
	}{
		{1, nil, "10.20.0.2-10.20.0.2", ""},
		{0, []string{"10.20.0.5"}, "10.20.0.2-10.20.0.2 10.20.0.5-10.20.0.5", ""},
		{0, []string{"10.20.0.5"}, "10.20.0.2-10.20.0.2 10.20.0.5-10.20.0.5", ""},
		{0, []string{"10.20.0.1"}, "10.20.0.2-10.20.0.2 10.20.0.5-10.20.0.5", overlay.Invalid},
		{0, []string{"10.21.0.1"}, "10.20.0.2-10.20.0.2 10.20.0.5-10.20.0.5", overlay.Invalid},
		{3, nil, "10.20.0.2-10.20.0.2 10.20.0.5-10.20.0.5 10.20.0.3-10.20.0.4 10.20.0.6-10.20.0.6", ""},
		{1, nil, "10.20.0.2-10.20.0.2 10.20.0.5-10.20.0.5 10.20.0.3-10.20.0.4 10.20.0.6-10.20.0.6", overlay.Exhausted},
	} {
		if err := grant(tt.want, tt.addr...); overlay.KindOf(err) != tt.kind && (err != nil || tt.kind != "") {
			t.Errorf("grant %d %v: %v, want %q", tt.want, tt.addr, err, tt.kind)
		}
		if got := strings.Join(granted(n), " "); got != tt.has {
			t.Errorf("after %d %v the node has %s, want %s", tt.want, tt.addr, got, tt.has)
		}
	}
	before := granted(n)
	if n = open(t, d); !slices.Equal(granted(n), before) {
		t.Errorf("after a restart the node has %s, want %s", granted(n), before)
	}
	released := n.state.Networks[0].Grants[:1]
	s, err := overlay.Sign(overlay.DomainRelease, key, overlay.Release{V: 1, Network: id, Node: self, Grants: released})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := (Control{Networks: n}).Release(t.Context(), s); err != nil {
		t.Fatal(err)
	}
	if slices.Contains(granted(n), "10.20.0.2-10.20.0.2") {
		t.Error("the released address is still granted")
	}
}

// A network can be removed only if it has no endpoints.
func TestRemove(t *testing.T) {
	n := open(t, &memStore{})
	id, _ := mustCreate(t, n, spec("one"))
	publish := func(number uint64, deleted bool) {
		s, err := overlay.Sign(overlay.DomainRecord, key, overlay.Record{V: 1, Network: id, Endpoint: "e1", Owner: self, Incarnation: 1, Number: number, Workload: "web", Names: []string{"web"}, Deleted: deleted})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := (Peers{NoPeers{}, n}).Publish(t.Context(), id, []overlay.Signed{s}, overlay.Signed{}); err != nil {
			t.Fatal(err)
		}
	}
	publish(1, false)
	if err := n.Remove("one"); overlay.KindOf(err) != overlay.InUse || !strings.Contains(err.Error(), "web") {
		t.Errorf("removing a network in use: got %v", err)
	}
	publish(2, true)
	if err := n.Remove("one"); err != nil {
		t.Error(err)
	}
	if _, err := n.Row("one"); overlay.KindOf(err) != overlay.NotFound {
		t.Errorf("looking up a removed network: got %v", err)
	}
}

// In a cluster, the agent sees both the cluster's networks and the node-local ones.
func TestMergeWithClusterState(t *testing.T) {
	n := open(t, &memStore{})
	id, _ := mustCreate(t, n, spec("one"))
	const blue = overlay.NetworkID("b1000000000000000000000000000000")
	cluster := &overlay.ClusterState{Revision: 7, Networks: immutable.Of(map[overlay.NetworkID]overlay.Network{blue: {ID: blue, NetworkSpec: overlay.NetworkSpec{Name: "blue", Driver: overlay.DriverOverlay}}})}
	source := StateSource{n, func() *overlay.ClusterState { return cluster }}
	f := source.State()
	if f.Networks.Len() != 2 || f.Since(f.Networks.At(blue)) != 7 || f.Since(f.Networks.At(id)) != n.state.Revision || f.Leases[id][self].Body == nil {
		t.Errorf("merged state is %+v", f)
	}
	if source.State() != f {
		t.Error("unchanged state has a different pointer")
	}
	if err := n.Remove("one"); err != nil {
		t.Fatal(err)
	}
	if later := source.State(); later.Networks.Len() != 1 || later.Own <= f.Own {
		t.Errorf("merged state after a removal is %+v", later)
	}
	if cluster.Networks.Len() != 1 {
		t.Error("merging modified the cluster state")
	}
}

// An allowed address is removed from the lease, unless a workload uses it.
func TestAllowedAddresses(t *testing.T) {
	n := open(t, &memStore{})
	id, _ := mustCreate(t, n, spec("one", "10.20.0.0/29"))
	g, err := Control{Networks: n}.Grant(t.Context(), "one", 4, nil, overlay.MAC{})
	if err != nil {
		t.Fatal(err)
	}
	used, idle := netip.MustParseAddr("10.20.0.2"), netip.MustParseAddr("10.20.0.3")
	r, err := overlay.Sign(overlay.DomainRecord, key, overlay.Record{V: 1, Network: id, Endpoint: "e1", Owner: self, Incarnation: 1, Number: 1, Workload: "web", IPs: []netip.Addr{used}})
	if err == nil {
		err = n.storeRecords(id, []overlay.Signed{r}, g.Leases[self])
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, err := n.Update("one", overlay.NetworkUpdate{Allow: overlay.Allowance{Addresses: []netip.Addr{used}}}); err == nil || !strings.Contains(err.Error(), "in use by web") {
		t.Errorf("allowing an address in use: got %v", err)
	}
	if _, err := n.Update("one", overlay.NetworkUpdate{Allow: overlay.Allowance{Addresses: []netip.Addr{idle}}}); err != nil {
		t.Error(err)
	}
	g, err = Control{Networks: n}.Grant(t.Context(), "one", 1, nil, overlay.MAC{})
	var l overlay.Lease
	if err != nil || g.Leases[self].Decode(overlay.DomainLease, &l) != nil {
		t.Fatal(err)
	}
	if _, leased := l.Granted(idle); leased {
		t.Errorf("%s is leased: %v", idle, l.Grants)
	}
}

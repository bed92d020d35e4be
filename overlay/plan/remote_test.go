package plan

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/policy"
	"github.com/heddle-net/heddle/overlay/services"
)

var sharedIP = netip.MustParseAddr("10.20.0.250")

// remoteClaim returns the claim of endpoint number i.
func remoteClaim(i int, owner overlay.NodeID) *overlay.Claim {
	return &overlay.Claim{Record: overlay.Record{
		Owner: owner, Endpoint: overlay.EndpointID(fmt.Sprintf("%032x", i)), MAC: overlay.MAC{2, 1, 0, 0, byte(i >> 8), byte(i)},
		IPs: []netip.Addr{
			netip.AddrFrom4([4]byte{10, 21, byte(i >> 8), byte(i)}),
			netip.AddrFrom16([16]byte{0xfd, 14: byte(i >> 8), 15: byte(i)}),
		},
	}}
}

// changingView is a view of one network, with a random change for everything that the rows of remote
// endpoints depend on. A change replaces what it modifies.
type changingView struct {
	View
	n      Network
	claims map[int]*overlay.Claim
	finder services.Finder
	input  services.Input
}

func (v *changingView) next() View {
	v.n.Remote = slices.SortedFunc(maps.Values(v.claims), overlay.CompareClaims)
	v.input.Claims = v.n.Remote
	v.n.Services = v.finder.Next(v.input)
	v.Networks = map[overlay.NetworkID]Network{blue: v.n}
	return v.View
}

func (v *changingView) changeClaim(t *rapid.T) {
	i := rapid.SampledFrom([]int{1, 2, 3, 4, 32, 257}).Draw(t, "endpoint") // 32 and 257 share a group
	c := remoteClaim(i, rapid.SampledFrom([]overlay.NodeID{nodeA, nodeB, nodeC}).Draw(t, "owner"))
	c.Record.Tags = rapid.SampledFrom([][]string{nil, {"web"}, {"db", "web"}}).Draw(t, "tags")
	c.Record.Service = rapid.SampledFrom([]string{"", "plain", "published"}).Draw(t, "service")
	if rapid.IntRange(0, 3).Draw(t, "reuses a MAC") == 0 && c.Record.Owner == nodeB { // only one node can have it
		c.Record.MAC = overlay.MAC{2, 9}
	}
	if turn := rapid.Uint64Range(0, 3).Draw(t, "turn"); turn > 1 {
		c.Record.Taken = []overlay.Taken{{IP: sharedIP, Turn: turn}}
	}

	v.claims[i] = c
	if rapid.IntRange(0, 3).Draw(t, "removed") == 0 {
		delete(v.claims, i)
	}
}

func (v *changingView) changeLocal(t *rapid.T) {
	e, rival := view().Local[0], remoteClaim(rapid.IntRange(1, 4).Draw(t, "rival"), nodeB).Record
	switch rapid.IntRange(0, 3).Draw(t, "local") {
	case 0:
		e.MAC = rival.MAC
	case 1:
		e.IPs = rival.IPs[:1]
	case 2:
		e.Allow.Addresses, e.Taken = []netip.Addr{sharedIP}, []overlay.Taken{{IP: sharedIP, Turn: 3}}
	}
	v.Local = []Endpoint{e}
}

func (v *changingView) changeNodes(t *rapid.T) {
	v.Nodes = view().Nodes
	node := v.Nodes[nodeB]
	node.DataPath4 = rapid.SampledFrom([]netip.Addr{{}, node.DataPath4, netip.MustParseAddr("192.0.2.9")}).Draw(t, "address")
	v.Nodes[nodeB] = node
	v.n.Participants = []overlay.NodeID{nodeA, nodeB, nodeC}[:rapid.IntRange(2, 3).Draw(t, "participants")]
}

func (v *changingView) changeNetwork(t *rapid.T) {
	n := view().Networks[blue].Network
	n.Allow.Addresses = []netip.Addr{sharedIP}
	if rapid.Bool().Draw(t, "multicast") {
		n.Options = map[string]string{overlay.OptionMulticast: "true"}
	}
	if rapid.Bool().Draw(t, "two subnets") {
		n.Subnets = append(n.Subnets, overlay.Subnet{Prefix: netip.MustParsePrefix("10.21.0.0/16"), Gateway: netip.MustParseAddr("10.21.255.1")})
	}
	if from := rapid.SampledFrom([]string{"", "tag:web", "tag:web,!tag:db"}).Draw(t, "policy"); from != "" {
		p, err := policy.Parse(fmt.Appendf(nil, "[[allow]]\nfrom = [%q]\nto = [\"tag:db\"]\n", from))
		if err != nil {
			t.Fatal(err)
		}
		n = n.WithPolicy(p, 1)
	}
	v.n.Network = n
}

func (v *changingView) changeEgressIP(t *rapid.T) {
	gateway := rapid.SampledFrom([]overlay.NodeID{nodeA, nodeB}).Draw(t, "gateway")
	e := EgressIP{Gateways: [2]overlay.NodeID{gateway, gateway}}
	e.Name, e.Number, e.Addresses = "out", 1, []netip.Addr{netip.MustParseAddr("192.0.2.99")}
	e.Tags = []string{rapid.SampledFrom([]string{"db", "web"}).Draw(t, "tag")}
	v.n.EgressIPs = []EgressIP{e}[:rapid.IntRange(0, 1).Draw(t, "egress IPs")]
}

// Planning and comparing only the changes gives the same operations, and so the same kernel state, as
// planning and comparing everything.
func TestChangesMatchFullComparison(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := &changingView{View: view(), n: view().Networks[blue], claims: map[int]*overlay.Claim{}}
		v.Numbers = map[overlay.NodeID]uint32{nodeA: 1, nodeB: 2, nodeC: 3}
		plain, published := overlay.Service{ID: "1"}, overlay.Service{ID: "2"}
		plain.Name, published.Name = "plain", "published"
		published.Publish = []overlay.Publish{{Proto: "tcp", Port: 80, Target: 80, Mode: overlay.PublishIngress}}
		v.input = services.Input{Self: nodeA, Services: []overlay.Service{plain, published}}
		v.input.Index = services.NewIndex(v.input.Services)

		var planner Planner
		var lastChanged, lastFull datapath.Config
		byChanges, inFull := datapath.NewState(), datapath.NewState()
		t.Repeat(map[string]func(*rapid.T){
			"claim":     v.changeClaim,
			"claims":    func(t *rapid.T) { v.changeClaim(t); v.changeClaim(t); v.changeClaim(t) },
			"local":     v.changeLocal,
			"nodes":     v.changeNodes,
			"network":   v.changeNetwork,
			"egress IP": v.changeEgressIP,
			"": func(t *rapid.T) {
				changed, full := planner.Build(v.next()), Build(v.next())
				if !equalConfigs(changed, full) || !equalConfigs(lastChanged, lastFull) {
					t.Fatalf("planned\n%+v\nwant\n%+v", changed.Flat(), full)
				}
				lastChanged, lastFull = changed, full

				got, want := applyDiff(byChanges, &changed), applyDiff(inFull, &full)
				byChanges.NoteApplied(&changed)
				if !slices.Equal(got, want) || byChanges.String() != inFull.String() {
					t.Fatalf("the operations are\n%q\nwant\n%q", got, want)
				}
			},
		})
	})
}

// applyDiff applies the difference to s, and returns the operations in sorted order.
func applyDiff(s *datapath.State, want *datapath.Config) (ops []string) {
	for _, op := range datapath.Diff(s, want) {
		s.Apply(op)
		ops = append(ops, op.String())
	}
	slices.Sort(ops)
	return ops
}

// A change to one remote endpoint replaces one group of rows and nothing else, also under a policy.
func TestRemoteChangePlansOneGroup(t *testing.T) {
	v := viewWithPolicy()
	var all []*overlay.Claim
	for i := range 3000 {
		all = append(all, remoteClaim(i, nodeB))
	}

	var p Planner
	v.with(blue, func(n *Network) { n.Remote = all[1:] })
	before, part := p.Build(v), p.networks[blue].part
	v.with(blue, func(n *Network) { n.Remote = all })
	after := p.Build(v)

	fdb := slices.Collect(after.Remote[0].FDB.Changed(before.Remote[0].FDB))
	neighbors := slices.Collect(after.Remote[0].Neighbors.Changed(before.Remote[0].Neighbors))
	_, members := tables[datapath.Policy](after)[0].ChangedMembers(tables[datapath.Policy](before)[0])
	if len(fdb) != 1 || len(neighbors) != 1 || len(members) == 0 || len(members) > 2*len(all)/remoteGroups {
		t.Errorf("the groups %v and %v and %d members have changed", fdb, neighbors, len(members))
	}
	if p.networks[blue].part != part {
		t.Error("the network was planned again")
	}
}

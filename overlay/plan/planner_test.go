package plan

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// denseView returns a view with the given number of networks, each with six endpoints and a
// published service.
func denseView(networks int) View {
	v := view()
	n, e := v.Networks[blue], v.Local[0]
	v.Networks, v.Local = map[overlay.NetworkID]Network{}, nil
	v.Numbers = map[overlay.NodeID]uint32{nodeA: 1, nodeB: 2, nodeC: 3}
	for i := range networks {
		n.ID, n.Name = overlay.NetworkID(fmt.Sprintf("%02x%030d", i, 0)), fmt.Sprint("net", i)
		n.VNI = overlay.MinVNI + uint32(i)
		n.Services = []*services.Service{{
			Service: overlay.Service{ID: overlay.ServiceID(n.ID)},
			Backends: []services.Backend{
				{Endpoint: db, Node: nodeB, IPs: n.Remote[0].Record.IPs, Active: true},
			},
		}}
		n.Services[0].Publish = []overlay.Publish{
			{Proto: "tcp", Port: uint16(8000 + i), Target: 80, Mode: overlay.PublishIngress},
		}
		v.Networks[n.ID] = n
		for j := range 6 {
			e.ID, e.Network = overlay.EndpointID(fmt.Sprintf("%02x%02x%028d", i, j, 0)), n.ID
			e.NetnsName, e.MAC[5] = fmt.Sprint("w", i, "-", j), byte(10+j)
			e.Namespace = datapath.Namespace{Name: e.NetnsName}.NS()
			e.IPs = []netip.Addr{netip.AddrFrom4([4]byte{10, 20, 0, byte(10 + j)})}
			v.Local = append(v.Local, e)
		}
	}
	return v
}

// mutateView returns v with one random change. It does not modify v.
func mutateView(r *rand.Rand, v View) View {
	v.Local, v.Networks, v.Nodes = slices.Clone(v.Local), maps.Clone(v.Networks), maps.Clone(v.Nodes)
	e, other := &v.Local[r.IntN(len(v.Local))], v.Local[r.IntN(len(v.Local))]
	n, node := v.Networks[e.Network], v.Nodes[nodeB]
	ip := netip.AddrFrom4([4]byte{10, 20, 0, byte(100 + r.IntN(3))})
	changes := []func(){
		func() { e.Namespace, e.NetnsName = other.Namespace, other.NetnsName },
		func() { e.Priority = r.IntN(3) },
		func() { e.MAC[4]++ },
		func() { e.IPs = []netip.Addr{ip} },
		func() { e.IfName = fmt.Sprint("eth", r.IntN(3)) },
		func() { e.Host = !e.Host },
		func() { e.HandoverName = []string{"", "veth"}[r.IntN(2)] },
		func() { e.Detaching = !e.Detaching },
		func() { e.EngineRoutes = !e.EngineRoutes },
		func() { e.Publish = []overlay.Publish{{Proto: "tcp", Port: uint16(1 + r.IntN(9)), Target: 1}} },
		func() { e.Allow.Addresses, n.Allow.Addresses = []netip.Addr{ip}, []netip.Addr{ip} },
		func() { e.Taken = []overlay.Taken{{IP: ip, Turn: r.Uint64()}} },
		func() { e.Labels = map[string]string{overlay.LabelSocketBalancing: "false"} },
		func() { n.Internal = !n.Internal },
		func() { n.Missing = Missing{} },
		func() { n.Missing = missingNodeB(n) },
		func() { n.MTU = 1300 + r.IntN(3) },
		func() { n.VNI = overlay.MinVNI + r.Uint32N(3) },
		func() { n.Name = fmt.Sprint("net", r.IntN(9)) },
		func() { n.Participants = []overlay.NodeID{nodeA, nodeB, nodeC}[:1+r.IntN(3)] },
		func() { n.Remote = view().Networks[blue].Remote[:r.IntN(2)] },
		func() {
			n.Services = denseView(1).Networks[overlay.NetworkID(fmt.Sprintf("%032d", 0))].Services[:r.IntN(2)]
		},
		func() { node.DataPath4 = node.DataPath4.Next() },
		func() { v.Numbers = map[overlay.NodeID]uint32{nodeA: 1, nodeB: 2 + r.Uint32N(3)} },
		func() { v.Listening = []datapath.Port{{Proto: "tcp", Port: uint16(8000 + r.IntN(3))}} },
	}
	changes[r.IntN(len(changes))]()
	v.Networks[e.Network], v.Nodes[nodeB] = n, node
	return v
}

// Reusing the parts of unchanged networks does not change the result, or an earlier one.
func TestPlannerMatchesBuild(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 10 {
		var p Planner
		var lastGot, lastWant datapath.Config
		v := denseView(1 + r.IntN(3))
		for step := range 100 {
			v = mutateView(r, v)
			got, want := p.Build(v), Build(v)
			if !equalConfigs(got, want) || !equalConfigs(lastGot, lastWant) {
				t.Fatalf("step %d: got\n%+v\nwant\n%+v", step, got, want)
			}
			lastGot, lastWant = got, want
		}
	}
}

// equalConfigs compares two configurations without regard to how their rows are grouped.
func equalConfigs(a, b datapath.Config) bool {
	normalized := func(c datapath.Config) *datapath.Config {
		c.Tables = slices.Clone(c.Tables)
		for i, t := range c.Tables {
			if p, is := t.(datapath.Policy); is {
				p.Members, p.Remote = slices.Concat(p.Members, slices.Concat(p.Remote...)), nil
				c.Tables[i] = p
			}
		}
		return c.Flat()
	}
	return reflect.DeepEqual(normalized(a), normalized(b))
}

func partsOf(p *Planner) map[overlay.NetworkID]*part {
	parts := map[overlay.NetworkID]*part{}
	for id, n := range p.networks {
		parts[id] = n.part
	}
	return parts
}

func TestPlannerPlansOnlyChangedNetworks(t *testing.T) {
	var p Planner
	v := denseView(10)
	p.Build(v)
	before := partsOf(&p)
	changed := v.Local[0].Network
	v.Local = v.Local[1:]
	p.Build(v)
	for id := range v.Networks {
		if planned := partsOf(&p)[id] != before[id]; planned != (id == changed) {
			t.Errorf("network %s was planned again: %v", id, planned)
		}
	}
}

// A field that the Planner does not compare would leave a stale configuration in place.
func TestPlannerComparesAllFields(t *testing.T) {
	for typ, fields := range map[reflect.Type]int{
		reflect.TypeFor[Endpoint](): 26, reflect.TypeFor[Network](): 12,
		reflect.TypeFor[overlay.Allowance](): 2,
	} {
		if typ.NumField() != fields {
			t.Errorf("%s has %d fields instead of %d; update the equal methods in planner.go, and this test",
				typ, typ.NumField(), fields)
		}
	}
}

package plan

import (
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

func viewWithPolicy() View {
	v := view()
	v.with(blue, func(n *Network) { n.Network = n.WithPolicy(&overlay.NetworkPolicy{Mode: overlay.PolicyEnforce}, 1) })
	return v
}

func TestPolicyComesBeforeLinks(t *testing.T) {
	if open := Build(view()); tables[datapath.Policy](open) != nil {
		t.Errorf("a network without a policy has %+v", tables[datapath.Policy](open))
	}
	c := Build(viewWithPolicy())
	ops := datapath.Diff(datapath.NewState(), &c)
	policy := slices.IndexFunc(ops, func(op datapath.Op) bool {
		set, is := op.(datapath.SetTable)
		return is && set.Kind() == datapath.Policy{}.Kind()
	})
	link := slices.IndexFunc(ops, func(op datapath.Op) bool { _, is := op.(datapath.AddLink); return is })
	if policy < 0 || link < policy {
		t.Errorf("the policy is operation %d and the first link %d", policy, link)
	}
}

func TestPlannerUpdatesPolicies(t *testing.T) {
	var p Planner
	last := tables[datapath.Policy](p.Build(viewWithPolicy()))[0]
	var changes []func(*View)
	for name, change := range map[string]func(*View){
		"tags":        func(v *View) { v.Local[0].Tags = []string{"web"} },
		"floating IP": func(v *View) { v.HostAddrs = []netip.Addr{netip.MustParseAddr("192.0.2.50")} },
		"internal":    func(v *View) { v.with(blue, func(n *Network) { n.Internal = true }) },
		"node that does not participate": func(v *View) {
			v.Nodes["dd000000000000000000000000000000"] = overlay.NodeRecord{DataPath4: netip.MustParseAddr("192.0.2.4")}
		},
	} {
		v := viewWithPolicy()
		changes = append(changes, change)
		for _, change := range changes {
			change(&v)
		}
		want, got := tables[datapath.Policy](Build(v))[0], tables[datapath.Policy](p.Build(v))[0]
		if !reflect.DeepEqual(got, want) || reflect.DeepEqual(got, last) {
			t.Errorf("%s: the policy went from %v to %v, want %v", name, last, got, want)
		}
		last = got
	}
}

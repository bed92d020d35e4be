package nft

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// Updating members one by one leaves the same tables as rendering the policy in full.
//
//heddle:tier bulk
func TestUpdatedMembersMatchFullPolicy(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	member := func(i int) datapath.PolicyMember {
		m := datapath.PolicyMember{MAC: datapath.MAC{2, 5: byte(i)}, Tags: [][]string{nil, {"web"}}[r.IntN(2)]}
		if r.IntN(2) == 0 {
			m.Addrs = []netip.Addr{testAddr(true, 1, i), testAddr(false, 1, i)}
		}
		return m
	}
	group := func(first int) (all []datapath.PolicyMember) {
		for i := range r.IntN(4) {
			all = append(all, member(first+i))
		}
		if r.IntN(30) == 0 {
			all = append(all, member(0)) // a local member may have its MAC and addresses
		}
		return all
	}

	for _, asymmetric := range []bool{false, true} {
		n := newTestNamespace(t)
		policy := samplePolicy(1, 0, 80)
		policy.Asymmetric, policy.Remote = asymmetric, make(datapath.Groups[datapath.PolicyMember], 4)
		updates := 0
		for step := range 100 {
			spec := policy.PolicySpec
			if i := r.IntN(5); i < len(spec.Remote) {
				spec.Remote = slices.Clone(spec.Remote)
				spec.Remote[i] = group(10 * (i + 1))
			} else {
				spec.Members = group(0)
				for j := range spec.Members {
					spec.Members[j].Port = spec.Members[j].MAC.String()[12:]
				}
			}
			policy = datapath.NewPolicy(spec)
			policy.Forwards = true

			if n.updateMembers(policy) {
				updates++
			} else {
				mustDo(t, n.SetPolicy(policy))
			}
			n.checkInstalled(policy, step)
		}
		if updates < 25 {
			t.Errorf("only %d of 100 changes were applied by member", updates)
		}
	}
}

// checkInstalled checks that both the kernel and the Conn have the tables of a full rendering.
func (n testNamespace) checkInstalled(p datapath.Policy, step int) {
	n.t.Helper()
	f, _ := featureOf(p.Kind())
	tables, err := n.tablesFor(f, p)
	mustDo(n.t, err)
	for _, want := range tables {
		found, err := n.readTable(want.tableID)
		mustDo(n.t, err)
		if !want.equal(found) || !want.equal(n.installed[want.tableID]) {
			n.t.Fatalf("step %d: table %s differs for %+v:\n%s", step, want.tableID, p.PolicySpec, n.nft("list ruleset"))
		}
	}
}

func TestUnchangedPolicyLiftsBlock(t *testing.T) {
	n := newTestNamespace(t)
	policy := samplePolicy(2, 0, 80)
	mustDo(t, n.SetPolicy(policy))
	mustDo(t, n.Block())
	mustDo(t, n.SetPolicy(policy))
	if blocked, err := n.IsBlocked(); blocked || err != nil {
		t.Errorf("blocked: %v, %v", blocked, err)
	}
}

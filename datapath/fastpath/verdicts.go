package fastpath

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cilium/ebpf"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// flow is the key of a cached verdict. Only the programs interpret it.
type flow [52]byte

// bridgePortHook returns the hook for a network's ports and VXLAN device. If the network has a
// policy, the hook first attaches remember on egress. The caller closes remember.
//
// If the VXLAN device still has that program from a removed policy, the hook detaches it.
func (t *attacher) bridgePortHook(c *rtnl.Conn, n *network) (_ hook, remember program, err error) {
	if n.hasPolicy {
		if remember, err = t.objects.program(rememberProgram, n.vxlan.VNI); err != nil {
			return nil, remember, err
		}
	} else if !hasEgressProgram(c, n.device.name) {
		return clsactOrTCX, remember, nil
	}

	return func(c *rtnl.Conn, link int32, p program) (bool, error) {
		first, err := clsactEgress(c, link, remember)
		if err != nil && !remember.isNone() {
			return false, fmt.Errorf("failed to attach the tc filter that caches policy verdicts: %w; load the modules sch_ingress and cls_bpf, and attach the workload again", err)
		}
		second, err := clsactOrTCX(c, link, p)
		return first || second, err
	}, remember, nil
}

func hasEgressProgram(c *rtnl.Conn, name string) bool {
	l, err := c.LinkByName(name)
	if err != nil {
		return false
	}
	id, _ := c.EgressFilter(l.Index) // the next pass tries again
	return id != 0
}

// clsactEgress is like clsact, but attaches on egress.
func clsactEgress(c *rtnl.Conn, link int32, p program) (bool, error) {
	have, err := c.EgressFilter(link)
	switch {
	case err != nil || ebpf.ProgramID(have) == p.id:
		return false, err
	case p.isNone():
		return true, c.DelEgressFilter(link)
	}
	return true, c.SetEgressFilter(link, p.FD())
}

// forgetStaleVerdicts empties the cache after the reconciler has changed the rules of a policy or
// the tags of a member, so that the change takes effect before the verdicts expire.
func (w *worker) forgetStaleVerdicts() {
	want := w.reconciler.Wanted()
	if want == nil || w.objects == nil {
		return
	}

	policies := datapath.TablesOf[datapath.Policy](want)
	keepsVerdicts := func(p, cached datapath.Policy) bool { return !p.Supersedes(cached) }
	if slices.EqualFunc(policies, w.cachedPolicies, keepsVerdicts) {
		w.cachedPolicies = policies
		return
	}
	if s := w.reconciler.Status(); s.Applied == s.Set {
		w.cachedPolicies = policies
	}

	const batch = 1024
	keys, values := make([]flow, batch), make([]uint64, batch)
	var err error
	for cursor := new(ebpf.MapBatchCursor); err == nil; {
		_, err = w.objects.maps[verdictsMap].BatchLookupAndDelete(cursor, keys, values, nil)
	}
	if !errors.Is(err, ebpf.ErrKeyNotExist) {
		w.log.Debug("failed to delete cached policy verdicts; they expire within a second", "err", err)
	}
}

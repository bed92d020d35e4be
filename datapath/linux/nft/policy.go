package nft

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

var (
	policyBridgedTable = bridge(tableName + "-policy")
	policyRoutedTable  = inet(datapath.PolicyRoutedTable)
	policyTables       = [...]tableID{policyBridgedTable, policyRoutedTable}
)

// renderPolicy fills in the routed and the bridged table. It leaves blockedTable empty, which lifts a
// block once both are written.
func renderPolicy(p datapath.Policy, tables []*table, _ map[tableID]*table) error {
	classes := classify(&p)
	if classes.countGrants(p.Rules) > maxGrants {
		return datapath.Errorf(datapath.Unsupported,
			"cannot enforce the network policy: its rules and the endpoints' tags need more than %d entries; give endpoints fewer different combinations of tags, or use * in rules that apply to all", maxGrants)
	}

	if p.Forwards { // otherwise the rules would turn on connection tracking for nothing
		routedPolicy(tables[0], &p, classes)
	}
	bridgedPolicy(tables[1], &p, classes)
	return nil
}

func explainPolicy(err error) error {
	if errors.Is(err, unix.ENOENT) || isUnsupported(err) || isTooLarge(err) {
		return datapath.Errorf(datapath.Unsupported,
			"the kernel cannot enforce a network policy: %w; load the modules nf_tables, nft_meta_bridge, nft_ct, nft_log, nft_limit and nfnetlink_log", err)
	}
	return err
}

// PolicyCounters returns the counters of a namespace's policy, which are zero if it has none. It is
// safe for concurrent use.
func (t *Tables) PolicyCounters(ns datapath.NS) (sum datapath.PolicyCounters, err error) {
	c, err := t.openAt(ns)
	if err != nil {
		return sum, err
	}
	defer c.Close()

	for _, id := range policyTables {
		packets, err := c.counters(id)
		if err != nil {
			return sum, fmt.Errorf("failed to read the policy counters of %s: %w", ns, err)
		}
		sum.Denied += packets[policyDenied]
		sum.Audited += packets[policyAudited]
		sum.Omitted += packets[policyOmitted]
	}
	return sum, nil
}

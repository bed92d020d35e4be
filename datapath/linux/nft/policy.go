package nft

import (
	"errors"
	"fmt"
	"strings"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

var policyTables = [...]table{{name: policyBridgedTable, bridge: true}, {name: datapath.PolicyRoutedTable}}

// SetPolicy installs or updates the tables of a policy. Flows, resolved names and counters are kept,
// unless another process has modified a table.
func (c *Conn) SetPolicy(p datapath.Policy) error {
	classes := classify(&p)
	if classes.countGrants(p.Rules) > maxGrants {
		return datapath.Errorf(datapath.Unsupported,
			"cannot enforce the network policy: its rules and the endpoints' tags need more than %d entries; give endpoints fewer different combinations of tags, or use * in rules that apply to all", maxGrants)
	}
	for _, t := range []*elementTable{routedPolicy(&p, classes), bridgedPolicy(&p, classes)} {
		if len(t.chains) == 0 {
			if digest, err := c.digestOf(t.table); err == nil && digest == "" {
				continue
			}
		}
		if c.installed[t.name] == nil {
			if err := c.adopt(t); err != nil {
				return err
			}
		}
		prev := c.installed[t.name]
		if prev != nil && p.Partial && strings.HasPrefix(prev.digest, p.RulesDigest()) {
			t.keepElements(prev)
		}
		if err := c.install(t, false); err != nil {
			return explainPolicy(err)
		}
	}
	return nil
}

func explainPolicy(err error) error {
	if errors.Is(err, unix.ENOENT) || datapath.FaultOf(err) == datapath.Unsupported {
		return datapath.Errorf(datapath.Unsupported,
			"the kernel cannot enforce a network policy: %w; load the modules nf_tables, nft_meta_bridge, nft_ct, nft_log, nft_limit and nfnetlink_log", err)
	}
	return err
}

// DelPolicy deletes the tables of a policy.
func (c *Conn) DelPolicy() error {
	for _, t := range policyTables {
		if err := c.install(&elementTable{table: t}, false); err != nil {
			return err
		}
	}
	return nil
}

// PolicyDigest returns the digest of the installed policy, "" if there is none, or datapath.Altered.
func (c *Conn) PolicyDigest() (string, error) {
	var digests [len(policyTables)]string
	for i, t := range policyTables {
		var err error
		digests[i], err = c.digestOf(t)
		if err != nil && datapath.FaultOf(err) != datapath.Unsupported { // SetPolicy reports that
			return "", err
		}
	}
	bridged, routed := digests[0], digests[1]
	if bridged == routed || routed == "" && !datapath.PolicyForwards(bridged) {
		return bridged, nil
	}
	return datapath.Altered, nil
}

// PolicyCounters returns the counters of a namespace's policy, which are zero if it has none. It is
// safe for concurrent use.
func (t *Tables) PolicyCounters(ns datapath.NS) (sum datapath.PolicyCounters, err error) {
	c, err := t.openAt(ns)
	if err != nil {
		return sum, err
	}
	defer c.Close()
	err = c.withLibrary(func(lib *nftables.Conn) error {
		for _, table := range policyTables {
			packets, err := table.counterValues(lib)
			if ignoreNotFound(err) != nil {
				return fmt.Errorf("failed to read the policy counters of %s: %w", ns, err)
			}
			sum.Denied += packets[policyDenied]
			sum.Audited += packets[policyAudited]
			sum.Omitted += packets[policyOmitted]
		}
		return nil
	})
	return sum, err
}

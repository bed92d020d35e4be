package nft

import (
	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/heddle-net/heddle/datapath"
)

// blockedTable stands in for a policy that is not installed. It needs no
// feature but a verdict, because the kernel may have refused the policy for lack of one.
//
//	table bridge heddle-blocked {
//		chain prerouting { type filter hook prerouting priority -400; drop }
//		chain output { type filter hook output priority -400; drop }  # what the namespace routes
//	}
var blockedTable = bridge(tableName + "-blocked")

// Block drops all frames of the namespace's bridges, until its policy is next written or deleted.
func (c *Conn) Block() error {
	const beforePolicy = bridgePriority - 200
	t, drop := newTable(blockedTable), verdict(expr.VerdictDrop)
	t.chains = []chain{
		filterChain("prerouting", nftables.ChainHookPrerouting, beforePolicy, drop),
		filterChain("output", nftables.ChainHookOutput, beforePolicy, drop),
	}

	delete(c.installed, blockedTable)
	delete(c.written, datapath.Policy{}.Kind()) // a change of members alone would not lift the block
	_, err := c.install(t)
	return err
}

// IsBlocked reports whether Block is in effect.
func (c *Conn) IsBlocked() (bool, error) {
	t, err := c.readOwnTable(blockedTable, datapath.NS{})
	return err == nil && t.exists, err
}

// SetPolicy is like SetTable, but uses several transactions if one is too large for a user namespace.
// It then calls Block first, because part of a policy may allow more than the whole.
func (c *Conn) SetPolicy(p datapath.Policy) error {
	if c.updateMembers(p) {
		return nil
	}

	_, err := c.SetTable(p)
	if !isTooLarge(err) || c.Block() != nil {
		return explainPolicy(err)
	}

	c.inParts = true
	defer func() { c.inParts = false }()
	_, err = c.SetTable(p)
	return explainPolicy(err)
}

// HasPolicyRules reports whether the rules of p are installed, though perhaps for other members.
func (c *Conn) HasPolicyRules(p datapath.Policy) bool {
	for _, id := range policyTables {
		if id == policyRoutedTable && !p.Forwards {
			continue
		}
		t, err := c.readTable(id)
		if err != nil || c.altered[id] || !isIntact(t) || basisOf(t) != p.RulesDigest() {
			return false
		}
	}
	return true
}

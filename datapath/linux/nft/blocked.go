package nft

import (
	"errors"
	"fmt"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// blockRules returns the table that stands in for a policy that is not installed. It needs no
// feature but a verdict, because the kernel may have refused the policy for lack of one.
//
//	table bridge heddle-blocked {
//		chain prerouting { type filter hook prerouting priority -400; drop }
//		chain output { type filter hook output priority -400; drop }  # what the namespace routes
//	}
func blockRules() table {
	const beforePolicy = bridgePriority - 200
	drop := verdict(expr.VerdictDrop)
	return table{name: tableName + "-blocked", bridge: true, text: "1 blocked", chains: []chain{
		filterChain("prerouting", nftables.ChainHookPrerouting, beforePolicy, drop),
		filterChain("output", nftables.ChainHookOutput, beforePolicy, drop),
	}}
}

// Block drops all frames of the namespace's bridges, until Unblock.
func (c *Conn) Block() error {
	t := blockRules()
	return c.withLibrary(func(lib *nftables.Conn) error {
		if current, err := t.isCurrent(lib); err != nil || current {
			return err
		}
		return t.write(lib)
	})
}

// Unblock undoes Block, if that is needed.
func (c *Conn) Unblock() error {
	if blocked, err := c.IsBlocked(); err != nil || !blocked {
		return err
	}
	return c.transact(blockRules().message(unix.NFT_MSG_DELTABLE, 0))
}

// IsBlocked reports whether Block is in effect.
func (c *Conn) IsBlocked() (bool, error) {
	t := blockRules()
	err := c.Get(t.message(unix.NFT_MSG_GETTABLE, 0), func([]byte) {})
	switch {
	case err == nil:
		return true, nil
	case errors.Is(err, unix.ENOENT), datapath.FaultOf(explainUnsupported(err)) == datapath.Unsupported:
		return false, nil
	}
	return false, fmt.Errorf("failed to look up table %s: %w", t.name, err)
}

// SetLargePolicy is like SetPolicy, but uses several transactions if one is too large for a user
// namespace. It then calls Block first, because part of a policy may allow more than the whole. The
// caller must call Unblock after a success.
func (c *Conn) SetLargePolicy(p datapath.Policy) error {
	err := c.SetPolicy(p)
	if !isTooLarge(err) || c.Block() != nil {
		return err
	}

	c.inParts = true
	defer func() { c.inParts = false }()
	return c.SetPolicy(p)
}

// HasPolicyRules reports whether the rules of p are installed, though perhaps for other members.
func (c *Conn) HasPolicyRules(p datapath.Policy) bool {
	for _, t := range policyTables {
		if !t.bridge && !p.Forwards {
			continue
		}
		if digest, err := c.digestOf(t); err != nil || !strings.HasPrefix(digest, p.RulesDigest()) {
			return false
		}
	}
	return true
}

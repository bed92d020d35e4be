package nft

import "golang.org/x/sys/unix"

// HasNATRules reports whether a chain of the host's iptables table nat has any rules, in either family.
func (t *Tables) HasNATRules(chain string) (found bool, err error) {
	err = t.onHost(func(c *Conn) error {
		for _, f := range families {
			nat := tableID{f.proto, "nat"}
			rules, err := c.list(nat, nat.message(unix.NFT_MSG_GETRULE, 0).Str(unix.NFTA_RULE_CHAIN, chain))
			if ignoreNotFound(err) != nil {
				return err
			}
			found = found || len(rules) > 0
		}
		return nil
	})
	return found, err
}

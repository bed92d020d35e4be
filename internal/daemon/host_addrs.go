package daemon

import "net/netip"

// globalAddrs returns the host's global addresses, except those on heddle's own links.
func (c *core) globalAddrs() ([]netip.Addr, error) {
	found, err := c.kernel.GlobalAddrs()
	all := make([]netip.Addr, len(found))
	for i, a := range found {
		all[i] = a.Addr
	}
	return all, err
}

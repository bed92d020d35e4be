package kernel

import (
	"fmt"
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
)

func (k *Kernel) setEgressIPs(e datapath.EgressIPs) error {
	n, err := k.openNamespace(e.NS)
	if err != nil {
		return err
	}
	c, err := k.nftConn(n)
	if err != nil {
		return err
	}
	return c.SetEgressIPs(e, func() (own []netip.Prefix, err error) {
		addrs, err := n.Addresses()
		for _, a := range addrs {
			own = append(own, a.Prefix)
		}
		return own, err
	})
}

// readEgressIPs reads the rules for egress IPs in the host's or a network's namespace.
func (r *reader) readEgressIPs(ns datapath.NS, n *namespace) error {
	c, err := r.k.nftConn(n)
	if err != nil {
		return err
	}
	digest, err := c.EgressIPs()
	if err := ignoreUnsupported(err); err != nil {
		return fmt.Errorf("failed to read the egress IPs of %s: %w", ns, err)
	}
	if digest != "" {
		r.s.EgressIPs[ns] = digest
	}
	return nil
}

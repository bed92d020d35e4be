package kernel

import (
	"fmt"

	"github.com/heddle-net/heddle/datapath"
)

func (k *Kernel) applyPolicy(op datapath.Op) error {
	c, err := k.openNftConn(op.At().NS)
	if err != nil {
		return err
	}
	if set, ok := op.(datapath.SetPolicy); ok {
		return c.SetPolicy(set.Policy)
	}
	return c.DelPolicy()
}

func (r *reader) readPolicy(ns datapath.NS, n *namespace) error {
	c, err := r.k.nftConn(n)
	if err != nil {
		return err
	}
	digest, err := c.PolicyDigest()
	if err != nil {
		return fmt.Errorf("failed to read the network policy: %w", err)
	}
	if digest != "" {
		r.s.Policies[ns] = datapath.PolicyState{NS: ns, Digest: digest}
	}
	return nil
}

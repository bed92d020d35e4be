package kernel

import (
	"errors"
	"fmt"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/nft"
)

// setPolicy installs a policy. If it cannot, the network fails closed (docs/dev/decisions/0075).
func (k *Kernel) setPolicy(conn *nft.Conn, policy datapath.Policy) error {
	cause := conn.SetPolicy(policy)
	if cause == nil {
		return nil
	}

	blocked, _ := conn.IsBlocked() // if that is unknown, only the rules decide
	if !blocked && (policy.Audit || conn.HasPolicyRules(policy)) {
		return cause
	}

	if err := conn.Block(); err != nil {
		// The kernel cannot filter bridges at all. The reconciler brings them up after the next success.
		if err := k.stopBridges(policy.NS); err != nil {
			return fmt.Errorf("%w; failed to block the network instead: %w", cause, err)
		}
	}
	return datapath.Errorf(datapath.Blocked,
		"the network in %s is blocked on this node until its policy can be installed: %w", policy.NS, cause)
}

// stopBridges takes down the bridges of a namespace.
func (k *Kernel) stopBridges(ns datapath.NS) error {
	n, err := k.openNamespace(ns)
	if err != nil {
		return err
	}

	links, err := n.Links()
	for _, l := range links {
		if l.Kind == string(datapath.Bridge) && l.Up {
			err = errors.Join(err, n.SetDown(l))
		}
	}
	return err
}

// Package tracked inspects and maintains the conntrack tables of the host and of the networks'
// namespaces: the source ports that their entries hold, and their timeouts.
package tracked

import (
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

var hostNS datapath.NS

// Host reaches the tables of one host. It is safe for concurrent use.
type Host struct{ Resolver netns.Resolver }

// Namespaces returns the namespaces in which heddle translates addresses. The host is last.
func Namespaces(c *datapath.Config) (all []datapath.NS) {
	for _, n := range c.Namespaces {
		if n.Forwards {
			all = append(all, n.NS())
		}
	}
	if len(all) == 0 {
		return nil
	}
	return append(all, hostNS)
}

// InheritedTimeouts returns the timeouts that networks take from the host, as far as they can be read.
func (h Host) InheritedTimeouts() (settings []sysctl.Setting) {
	_ = h.Resolver.Visit(hostNS, func() error {
		settings = conntrack.InheritedTimeouts()
		return nil
	})
	return settings
}

// count returns the number of entries in a namespace, or 0 if it is unknown.
func (h Host) count(ns datapath.NS) (entries int) {
	_ = h.Resolver.Visit(ns, func() (err error) {
		entries, _, err = conntrack.Usage()
		return err
	})
	return entries
}

func (h Host) dial(ns datapath.NS) (c *netlink.Conn, err error) {
	err = h.Resolver.Visit(ns, func() (err error) {
		c, err = netlink.Dial(unix.NETLINK_NETFILTER)
		return err
	})
	return c, err
}

// each calls fn for the flows of a namespace, without keeping them in memory.
func (h Host) each(ns datapath.NS, filter conntrack.Filter, fn func(conntrack.Flow)) error {
	c, err := h.dial(ns)
	if err != nil {
		return err
	}
	defer c.Close()

	_, err = conntrack.List(c, ns, func(f conntrack.Flow) bool {
		fn(f)
		return false
	}, filter)
	return err
}

package kernel

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// namespace is an open one.
type namespace struct {
	*rtnl.Conn
	rules   *nft.Conn // nil until needed
	watcher *watcher  // nil in namespaces of others, which must not be kept alive
	unwatch func()    // links in namespaces of others; of the host's alone

	shared *sharedListener // of the host's alone; nil until needed
}

func (n *namespace) close() {
	if n.watcher != nil {
		n.watcher.close()
	}
	if n.unwatch != nil {
		n.unwatch()
	}
	if n.shared != nil {
		n.shared.close()
	}
	if n.rules != nil {
		n.rules.Close()
	}
	n.Conn.Close()
}

// in is an open namespace.
func (k *Kernel) in(ns datapath.NS) (*namespace, error) {
	if ns.Path == "" {
		return k.hostNamespace()
	}
	// one that heddle makes: its absence is no fault of others
	if name, ok := netns.OwnName(ns); ok {
		if n := k.own[name]; n != nil {
			return n, nil
		}
		return nil, fmt.Errorf("namespace %s is not there: %w", name, unix.ENOENT)
	}
	if n := k.guests[ns]; n != nil {
		return n, nil
	}
	h, err := rtnl.Open(k.places.Path(ns), ns.Inode)
	if err != nil {
		return nil, err
	}
	h.Workload = true
	k.guests[ns] = &namespace{Conn: h}
	return k.guests[ns], nil
}

func (k *Kernel) hostNamespace() (*namespace, error) {
	if k.host == nil {
		h, err := rtnl.Open(k.places.Path(datapath.NS{}), 0)
		if err != nil {
			return nil, err
		}
		n := &namespace{Conn: h}
		if n.watcher, err = k.watchIn(datapath.NS{}, h); err == nil {
			n.unwatch, err = k.watchLinks()
		}
		if err != nil {
			n.close()
			return nil, err
		}
		k.host = n
	}
	return k.host, nil
}

// file is an open namespace as Tables takes it: nil is the host's.
func (k *Kernel) file(ns datapath.NS) (*os.File, error) {
	if ns == (datapath.NS{}) {
		return nil, nil
	}
	n, err := k.in(ns)
	if err != nil {
		return nil, err
	}
	return n.File, nil
}

// rulesIn is the socket to nf_tables of an open namespace.
func (k *Kernel) rulesIn(n *namespace) (c *nft.Conn, err error) {
	if n.rules == nil {
		n.rules, err = k.Tables.Open(n.File)
	}
	return n.rules, err
}

// rulesOf is rulesIn by name.
func (k *Kernel) rulesOf(ns datapath.NS) (*nft.Conn, error) {
	n, err := k.in(ns)
	if err != nil {
		return nil, err
	}
	return k.rulesIn(n)
}

// CloseForeign closes what is open of namespaces that others made, so that they are not kept
// alive. It is to be called after a round of operations.
func (k *Kernel) CloseForeign() {
	for ns, h := range k.guests {
		h.close()
		delete(k.guests, ns)
	}
}

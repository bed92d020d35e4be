package kernel

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// namespace is an open network namespace.
type namespace struct {
	*rtnl.Conn
	rules   *nft.Conn // nil until needed
	watcher *watcher  // nil in foreign namespaces, which must not be kept alive
	unwatch func()    // stops watchLinks; host namespace only

	shared        *sharedListener // host namespace only; nil until needed
	closeCounters func()          // heddle's own namespaces only
}

func (n *namespace) close() {
	if n.closeCounters != nil {
		n.closeCounters()
	}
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

// openNamespace returns the open namespace for ns, opening it if necessary.
func (k *Kernel) openNamespace(ns datapath.NS) (*namespace, error) {
	if ns.Path == "" {
		return k.hostNamespace()
	}

	// heddle creates this namespace itself, so a missing one is not reported as a fault.
	if name, ok := netns.OwnName(ns); ok {
		if n := k.own[name]; n != nil {
			return n, nil
		}
		return nil, fmt.Errorf("namespace %s not found: %w", name, unix.ENOENT)
	}

	if n := k.workloads[ns]; n != nil {
		return n, nil
	}
	conn, err := rtnl.Open(k.resolver.Path(ns), ns.Inode)
	if err != nil {
		return nil, err
	}
	conn.Workload = true
	k.workloads[ns] = &namespace{Conn: conn}
	return k.workloads[ns], nil
}

// openConn opens a namespace and returns its rtnetlink connection.
func (k *Kernel) openConn(ns datapath.NS) (*rtnl.Conn, error) {
	n, err := k.openNamespace(ns)
	if err != nil {
		return nil, err
	}
	return n.Conn, nil
}

// hostNamespace returns the host's namespace, which it opens and starts to watch on first use.
func (k *Kernel) hostNamespace() (*namespace, error) {
	if k.host != nil {
		return k.host, nil
	}

	conn, err := rtnl.Open(k.resolver.Path(hostNS), 0)
	if err != nil {
		return nil, err
	}
	host := &namespace{Conn: conn}
	if host.watcher, err = k.watchIn(hostNS, conn); err != nil {
		host.close()
		return nil, err
	}
	if host.unwatch, err = k.watchLinks(); err != nil {
		host.close()
		return nil, err
	}

	k.host = host
	return host, nil
}

// nftConn returns the nftables connection of an open namespace.
func (k *Kernel) nftConn(n *namespace) (c *nft.Conn, err error) {
	if n.rules == nil {
		n.rules, err = k.Tables.Open(n.File)
	}
	return n.rules, err
}

// openNftConn opens a namespace and returns its nftables connection.
func (k *Kernel) openNftConn(ns datapath.NS) (*nft.Conn, error) {
	n, err := k.openNamespace(ns)
	if err != nil {
		return nil, err
	}
	return k.nftConn(n)
}

// CloseForeign closes the namespaces that heddle did not create, so that it does not keep them
// alive. Call it after each reconcile pass.
func (k *Kernel) CloseForeign() {
	for ns, n := range k.workloads {
		n.close()
		delete(k.workloads, ns)
	}
}

package kernel

import (
	"slices"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// routingWatches passes the notifications that watchLinks receives to each RoutingWatch.
type routingWatches struct {
	mu   sync.Mutex
	byID map[uint32][]*RoutingWatch
}

// RoutingWatch follows the addresses and default routes of a workload's namespace, without keeping
// it alive. It is not safe for concurrent use.
type RoutingWatch struct {
	k       *Kernel
	ns      datapath.NS
	changed func()
	at      nsid // zero until the first Read
}

// WatchRouting returns a watch that calls changed whenever the result of its last Read may be
// outdated. changed must not block.
func (k *Kernel) WatchRouting(ns datapath.NS, changed func()) *RoutingWatch {
	return &RoutingWatch{k: k, ns: ns, changed: changed}
}

// subscribe directs the notifications of an open namespace to w.
func (w *RoutingWatch) subscribe(c *rtnl.Conn) error {
	if w.ns.Inode != 0 && w.at.inode != 0 { // only heddle's own namespaces are ever recreated
		return nil
	}
	id, err := w.k.assignID(c.File)
	if err != nil {
		return err
	}
	if w.at == (nsid{id: id, inode: c.Inode}) {
		return nil
	}

	w.Close()
	w.at = nsid{id: id, inode: c.Inode}

	all := &w.k.routing
	all.mu.Lock()
	defer all.mu.Unlock()
	all.byID[id] = append(all.byID[id], w)
	return nil
}

// Close stops the notifications.
func (w *RoutingWatch) Close() {
	all, id := &w.k.routing, w.at.id
	all.mu.Lock()
	defer all.mu.Unlock()
	all.byID[id] = slices.DeleteFunc(all.byID[id], func(other *RoutingWatch) bool { return other == w })
	if len(all.byID[id]) == 0 {
		delete(all.byID, id)
	}
}

// dispatch wakes the watches that a datagram concerns.
func (all *routingWatches) dispatch(messages []syscall.NetlinkMessage, oob []byte) {
	id, hasID := nsidOf(oob)
	if !hasID || !slices.ContainsFunc(messages, affectsRouting) {
		return
	}

	all.mu.Lock()
	defer all.mu.Unlock()
	for _, w := range all.byID[id] {
		w.changed()
	}
}

// affectsRouting is false for specific routes, of which a routing daemon may change thousands.
func affectsRouting(m syscall.NetlinkMessage) bool {
	const dstLen = 1 // offset in struct rtmsg
	isRoute := m.Header.Type == unix.RTM_NEWROUTE || m.Header.Type == unix.RTM_DELROUTE
	return !isRoute || len(m.Data) > dstLen && m.Data[dstLen] <= maxDefaultBits
}

// wakeAll wakes every watch, because notifications may have been missed.
func (all *routingWatches) wakeAll() { all.wake(func(datapath.NS) bool { return true }) }

func (all *routingWatches) wake(selects func(datapath.NS) bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, watches := range all.byID {
		for _, w := range watches {
			if selects(w.ns) {
				w.changed()
			}
		}
	}
}

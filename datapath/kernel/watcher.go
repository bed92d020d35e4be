package kernel

import (
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// multicastGroups are the netlink groups to join in the host's namespace and in each of heddle's,
// by protocol.
var multicastGroups = map[int][]int{
	unix.NETLINK_ROUTE: {
		unix.RTNLGRP_LINK, unix.RTNLGRP_NEIGH, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR,
		unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE,
		unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV6_RULE, unix.RTNLGRP_TC,
		unix.RTNLGRP_IPV4_NETCONF, unix.RTNLGRP_IPV6_NETCONF,
	},
	unix.NETLINK_NETFILTER: {unix.NFNLGRP_NFTABLES},
}

// watcher reads the notifications of one namespace until it is closed.
type watcher struct {
	ns               datapath.NS
	file             *os.File // the namespace
	queue            *notifications
	tables           *nft.Tables
	settings         *settingsWatch
	wireGuardCommand []string // runs a userspace WireGuard device

	sockets []*os.File
	unshare func() // nil unless the shared listener is used
	readers sync.WaitGroup
	closed  chan struct{}

	mu      sync.Mutex
	links   map[int32]rtnl.Link // as of the last notification
	polling bool                // pollWireGuard is running
}

// watchIn starts reading the notifications of an open namespace.
func (k *Kernel) watchIn(ns datapath.NS, conn *rtnl.Conn) (*watcher, error) {
	w := &watcher{
		ns:               ns,
		file:             conn.File,
		queue:            k.notifications,
		tables:           k.Tables,
		settings:         k.settings,
		wireGuardCommand: k.wireGuardCommand,
		closed:           make(chan struct{}),
		links:            map[int32]rtnl.Link{},
	}
	if err := k.subscribe(w, conn); err != nil {
		w.close()
		return nil, err
	}

	for _, socket := range w.sockets {
		w.readers.Go(func() { w.read(socket) })
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.startPollingWireGuard()
	return w, nil
}

// subscribe subscribes a new watcher to notifications. It lists the links only afterwards, so that
// no change is missed.
func (k *Kernel) subscribe(w *watcher, conn *rtnl.Conn) error {
	usesShared := w.ns != hostNS && len(k.own) >= ownListeners
	if err := netns.Visit(w.file, func() error { return w.openSockets(usesShared) }); err != nil {
		return err
	}

	w.mu.Lock() // hold back notifications until the links are known
	defer w.mu.Unlock()
	if usesShared {
		unshare, err := k.share(w)
		if err != nil {
			return err
		}
		w.unshare = unshare
	}

	links, err := conn.Links()
	for _, link := range links {
		w.links[link.Index] = link
	}
	return err
}

// openSockets opens a socket for each protocol in the calling thread's namespace, except for the one
// that the shared listener provides.
func (w *watcher) openSockets(usesShared bool) error {
	for protocol, groups := range multicastGroups {
		if usesShared && protocol == unix.NETLINK_ROUTE {
			continue
		}
		socket, err := netlink.Listen(protocol, groups...)
		if err != nil {
			return err
		}
		w.sockets = append(w.sockets, socket)
	}
	return nil
}

func (w *watcher) close() {
	if w.unshare != nil {
		w.unshare()
	}
	close(w.closed)
	for _, s := range w.sockets {
		s.Close()
	}
	w.readers.Wait()
}

// read dispatches the notifications from a socket until it is closed.
func (w *watcher) read(socket *os.File) {
	onMessages := func(messages []syscall.NetlinkMessage, _ []byte) { w.dispatch(messages) }
	onLoss := func() { w.queue.add(nil, true) }
	_ = netlink.Receive(socket, onMessages, onLoss) // fails only when the socket is closed
}

// dispatch queues the events in a datagram.
func (w *watcher) dispatch(messages []syscall.NetlinkMessage) {
	var events []datapath.Event
	w.mu.Lock()
	for _, m := range messages {
		events = append(events, w.decode(m)...)
	}
	w.mu.Unlock()
	w.queue.add(events, false)
}

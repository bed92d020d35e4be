package kernel

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// foreignNamespaces reports changes in namespaces that heddle did not create.
//
// A socket in such a namespace would keep it alive. Instead, a socket in the host's namespace
// listens to every namespace that has an ID (nsid) there. An ID does not keep its namespace alive,
// and is released with it.
type foreignNamespaces struct {
	resolver netns.Resolver
	queue    *notifications
	routing  routingWatches
	changers

	mu      sync.Mutex
	ids     map[datapath.NS]nsid
	byID    map[uint32][]datapath.NS                           // the inverse of ids, newest last
	changed func(ns datapath.NS, generation uint32, lost bool) // nil unless WatchRules is running
}

// nsid is the host's ID for the namespace with the given inode.
type nsid struct {
	id    uint32
	inode uint64
}

// addNamespace assigns a namespace an ID in the host's namespace, unless it has one.
func (f *foreignNamespaces) addNamespace(ns datapath.NS, file *os.File, inode uint64) error {
	f.mu.Lock()
	hasID := f.ids[ns].inode == inode
	f.mu.Unlock()
	if ns.Path == "" || hasID {
		return nil
	}

	id, err := f.assignID(file)
	if err != nil {
		return err
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	if f.ids == nil {
		f.ids = map[datapath.NS]nsid{}
		f.byID = map[uint32][]datapath.NS{}
	}
	f.dropID(ns)
	f.ids[ns] = nsid{id: id, inode: inode}
	f.byID[id] = append(f.byID[id], ns)
	return nil
}

// assignID returns the host's ID for a namespace, and assigns one if necessary.
func (f *foreignNamespaces) assignID(file *os.File) (uint32, error) {
	host, err := rtnl.Open(f.resolver.Path(hostNS), 0)
	if err != nil {
		return 0, err
	}
	defer host.Close()
	return host.AssignNSID(file)
}

// notify calls the WatchRules callback, if there is one.
func (f *foreignNamespaces) notify(ns datapath.NS, generation uint32, lost bool) {
	if isNew := generation == 0 && !lost; isNew {
		f.routing.wake(func(watched datapath.NS) bool { return watched == ns })
	}

	f.mu.Lock()
	changed := f.changed
	f.mu.Unlock()
	if changed != nil {
		changed(ns, generation, lost)
	}
}

func (f *foreignNamespaces) setCallback(changed func(ns datapath.NS, generation uint32, lost bool)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.changed = changed
}

// find returns the namespace with the given ID. It prefers the newest, because the kernel reuses the
// IDs of deleted namespaces.
func (f *foreignNamespaces) find(id uint32) (datapath.NS, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if all := f.byID[id]; len(all) > 0 {
		return all[len(all)-1], true
	}
	return datapath.NS{}, false
}

// ForgetRules stops reporting changes in a namespace that no longer needs a balancer. It is safe
// for concurrent use.
func (f *foreignNamespaces) ForgetRules(ns datapath.NS) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.dropID(ns)
}

// dropID forgets a namespace's ID. The caller holds mu.
func (f *foreignNamespaces) dropID(ns datapath.NS) {
	entry, ok := f.ids[ns]
	if !ok {
		return
	}

	delete(f.ids, ns)
	f.byID[entry.id] = slices.DeleteFunc(f.byID[entry.id], func(other datapath.NS) bool { return other == ns })
	if len(f.byID[entry.id]) == 0 {
		delete(f.byID, entry.id)
	}
}

// WatchRules calls changed whenever the nftables rules change in a namespace that OpenBalancer has
// opened, until ctx ends. It passes the new generation, or 0 if heddle has just created the
// namespace. If lost is set, changes may have been missed and the other arguments have no meaning.
// The first call is of that kind. Only one call of WatchRules may run at a time.
func (f *foreignNamespaces) WatchRules(
	ctx context.Context, changed func(ns datapath.NS, generation uint32, lost bool),
) error {
	socket, err := f.listenInAllNamespaces(unix.NETLINK_NETFILTER, unix.NFNLGRP_NFTABLES)
	if err != nil {
		return fmt.Errorf("failed to watch nftables rules: %w", err)
	}
	defer context.AfterFunc(ctx, func() { socket.Close() })()
	defer socket.Close()

	f.setCallback(changed)
	defer f.setCallback(nil)

	onLoss := func() { f.notify(datapath.NS{}, 0, true) }
	onLoss() // changes from before the socket was open
	err = netlink.Receive(socket, f.readRules, onLoss)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return fmt.Errorf("failed to watch nftables rules: %w", err)
}

// watchLinks reports changes to links in foreign namespaces, and the removal of their addresses and
// routes, until stop is called.
func (f *foreignNamespaces) watchLinks() (stop func(), err error) {
	socket, err := f.listenInAllNamespaces(unix.NETLINK_ROUTE, unix.RTNLGRP_LINK,
		unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR,
		unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE,
		unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV6_RULE)
	if err != nil {
		return nil, fmt.Errorf("failed to watch links: %w", err)
	}

	f.routing.wakeAll()

	done := make(chan struct{})
	go func() {
		defer close(done)
		// Receive returns when the socket is closed.
		_ = netlink.Receive(socket, f.readLinks, func() {
			f.queue.add(nil, true)
			f.routing.wakeAll()
		})
	}()

	stop = func() {
		socket.Close()
		<-done
	}
	return stop, nil
}

// readLinks queues the link changes and removals in a datagram from a foreign namespace.
func (f *foreignNamespaces) readLinks(messages []syscall.NetlinkMessage, oob []byte) {
	f.routing.dispatch(messages, oob)

	var events []datapath.Event
	for _, m := range messages {
		removal, isRemoval := decodeRemoval(m)
		isLink := m.Header.Type == unix.RTM_NEWLINK || m.Header.Type == unix.RTM_DELLINK
		if !isRemoval && !isLink {
			continue
		}
		ns, ok := f.originOf(oob)
		if !ok || ns.Inode == 0 { // the host's and heddle's namespaces have their own watchers
			return
		}

		if isRemoval {
			removal.NS = ns
			events = append(events, removal)
			continue
		}
		link := rtnl.ParseLink(m.Data)
		if link.Kind != "" && !isBridgeFamily(m.Data) {
			events = append(events, linkEvent(ns, link, m.Header.Type == unix.RTM_DELLINK))
		}
	}
	f.queue.add(events, false)
}

// listenInAllNamespaces opens a socket in the host's namespace that receives notifications from
// every namespace that has an ID there.
func (f *foreignNamespaces) listenInAllNamespaces(
	protocol int, groups ...int,
) (socket *os.File, err error) {
	err = f.resolver.Do(hostNS, func() (err error) {
		socket, err = netlink.Listen(protocol, groups...)
		return err
	})
	if err != nil {
		return nil, err
	}

	if err := setListenAllNSID(socket); err != nil {
		socket.Close()
		return nil, fmt.Errorf("failed to listen in all namespaces: %w", err)
	}
	return socket, nil
}

func setListenAllNSID(socket *os.File) error {
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}

	var optErr error
	err = raw.Control(func(fd uintptr) {
		optErr = unix.SetsockoptInt(int(fd), unix.SOL_NETLINK, unix.NETLINK_LISTEN_ALL_NSID, 1)
	})
	return errors.Join(err, optErr)
}

// readRules reports the namespaces whose rules have a new generation.
func (f *foreignNamespaces) readRules(messages []syscall.NetlinkMessage, oob []byte) {
	for _, m := range messages {
		f.changers.note(m)
		generation := nft.GenerationOf(m)
		if ns, ok := f.originOf(oob); ok && generation != 0 {
			f.notify(ns, generation, false)
		}
	}
}

// originOf returns the namespace that a notification came from. One without an ID came from the
// host's.
func (f *foreignNamespaces) originOf(oob []byte) (ns datapath.NS, ok bool) {
	if id, hasID := nsidOf(oob); hasID {
		return f.find(id)
	}
	return hostNS, true
}

// nsidSize is the size of a namespace ID in a control message.
const nsidSize = 4

// nsidOf returns the namespace ID in a notification's control messages.
func nsidOf(oob []byte) (id uint32, ok bool) {
	control, _ := syscall.ParseSocketControlMessage(oob) // the kernel's messages are well-formed
	for _, c := range control {
		isNSID := c.Header.Level == unix.SOL_NETLINK && c.Header.Type == unix.NETLINK_LISTEN_ALL_NSID
		if isNSID && len(c.Data) >= nsidSize {
			return binary.NativeEndian.Uint32(c.Data), true
		}
	}
	return 0, false
}

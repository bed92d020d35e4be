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
func (a *foreignNamespaces) addNamespace(ns datapath.NS, file *os.File, inode uint64) error {
	a.mu.Lock()
	known := a.ids[ns].inode == inode
	a.mu.Unlock()
	if ns.Path == "" || known {
		return nil
	}

	host, err := rtnl.Open(a.resolver.Path(datapath.NS{}), 0)
	if err != nil {
		return err
	}
	defer host.Close()
	id, err := host.AssignNSID(file)
	if err != nil {
		return err
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	if a.ids == nil {
		a.ids, a.byID = map[datapath.NS]nsid{}, map[uint32][]datapath.NS{}
	}
	a.dropID(ns)
	a.ids[ns] = nsid{id: id, inode: inode}
	a.byID[id] = append(a.byID[id], ns)
	return nil
}

// notify calls the WatchRules callback, if there is one.
func (a *foreignNamespaces) notify(ns datapath.NS, generation uint32, lost bool) {
	a.mu.Lock()
	changed := a.changed
	a.mu.Unlock()
	if changed != nil {
		changed(ns, generation, lost)
	}
}

func (a *foreignNamespaces) watch(changed func(ns datapath.NS, generation uint32, lost bool)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.changed = changed
}

// find returns the namespace with the given ID. It prefers the newest, because the kernel reuses the
// IDs of deleted namespaces.
func (a *foreignNamespaces) find(id uint32) (datapath.NS, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if all := a.byID[id]; len(all) > 0 {
		return all[len(all)-1], true
	}
	return datapath.NS{}, false
}

// ForgetRules stops reporting changes in a namespace that no longer needs a balancer. It is safe
// for concurrent use.
func (a *foreignNamespaces) ForgetRules(ns datapath.NS) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.dropID(ns)
}

// dropID forgets a namespace's ID. The caller holds mu.
func (a *foreignNamespaces) dropID(ns datapath.NS) {
	n, known := a.ids[ns]
	if !known {
		return
	}
	delete(a.ids, ns)
	a.byID[n.id] = slices.DeleteFunc(a.byID[n.id], func(o datapath.NS) bool { return o == ns })
	if len(a.byID[n.id]) == 0 {
		delete(a.byID, n.id)
	}
}

// WatchRules calls changed whenever the nftables rules change in a namespace that OpenBalancer has
// opened, until ctx ends. It passes the new generation, or 0 if heddle has just created the
// namespace. If lost is set, notifications were lost and the other arguments have no meaning. Only
// one call may run at a time.
func (a *foreignNamespaces) WatchRules(
	ctx context.Context, changed func(ns datapath.NS, generation uint32, lost bool),
) error {
	s, err := a.listenInAllNamespaces(unix.NETLINK_NETFILTER, unix.NFNLGRP_NFTABLES)
	if err != nil {
		return fmt.Errorf("failed to watch nftables rules: %w", err)
	}
	defer context.AfterFunc(ctx, func() { s.Close() })()
	defer s.Close()

	a.watch(changed)
	defer a.watch(nil)
	lost := func() { a.notify(datapath.NS{}, 0, true) }
	err = netlink.Receive(s, a.read, lost)
	if ctx.Err() == nil {
		return fmt.Errorf("failed to watch nftables rules: %w", err)
	}
	return ctx.Err()
}

// watchLinks reports changes to links in foreign namespaces, and the removal of their addresses and
// routes, until stop is called.
func (a *foreignNamespaces) watchLinks() (stop func(), err error) {
	s, err := a.listenInAllNamespaces(unix.NETLINK_ROUTE, unix.RTNLGRP_LINK,
		unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR,
		unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("failed to watch links: %w", err)
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		// Receive returns when the socket is closed.
		_ = netlink.Receive(s, a.readLinks, func() { a.queue.add(nil, true) })
	}()
	return func() { s.Close(); <-done }, nil
}

func (a *foreignNamespaces) readLinks(messages []syscall.NetlinkMessage, oob []byte) {
	var events []datapath.Event
	for _, m := range messages {
		removal, isRemoval := decodeRemoval(m)
		if !isRemoval && m.Header.Type != unix.RTM_NEWLINK && m.Header.Type != unix.RTM_DELLINK {
			continue
		}
		ns, known := a.originOf(oob)
		if !known || ns.Inode == 0 { // the host's and heddle's namespaces have their own watchers
			return
		}

		if isRemoval {
			removal.NS = ns
			events = append(events, removal)
		} else if l := rtnl.ParseLink(m.Data); l.Kind != "" && m.Data[0] != unix.AF_BRIDGE {
			events = append(events, linkEvent(ns, l, m.Header.Type == unix.RTM_DELLINK))
		}
	}
	a.queue.add(events, false)
}

// listenInAllNamespaces opens a socket in the host's namespace that receives notifications from
// every namespace that has an ID there.
func (a *foreignNamespaces) listenInAllNamespaces(
	protocol int, groups ...int,
) (s *os.File, err error) {
	err = a.resolver.Do(datapath.NS{}, func() (err error) {
		s, err = netlink.Listen(protocol, groups...)
		return err
	})
	if err != nil {
		return nil, err
	}

	raw, err := s.SyscallConn()
	if err == nil {
		cerr := raw.Control(func(fd uintptr) {
			err = unix.SetsockoptInt(int(fd), unix.SOL_NETLINK, unix.NETLINK_LISTEN_ALL_NSID, 1)
		})
		err = errors.Join(cerr, err)
	}
	if err != nil {
		s.Close()
		return nil, fmt.Errorf("failed to listen in all namespaces: %w", err)
	}
	return s, nil
}

// read reports the namespaces whose rules have a new generation.
func (a *foreignNamespaces) read(messages []syscall.NetlinkMessage, oob []byte) {
	for _, m := range messages {
		a.changers.note(m)
		generation := nft.GenerationOf(m)
		if ns, known := a.originOf(oob); known && generation != 0 {
			a.notify(ns, generation, false)
		}
	}
}

// originOf returns the namespace that a notification came from. One without an ID came from the
// host's.
func (a *foreignNamespaces) originOf(oob []byte) (ns datapath.NS, known bool) {
	if id, has := nsidOf(oob); has {
		return a.find(id)
	}
	return ns, true
}

// nsidOf returns the namespace ID in a notification's control messages.
func nsidOf(oob []byte) (id uint32, has bool) {
	control, _ := syscall.ParseSocketControlMessage(oob) // the kernel's messages are well-formed
	for _, c := range control {
		if c.Header.Level == unix.SOL_NETLINK && c.Header.Type == unix.NETLINK_LISTEN_ALL_NSID &&
			len(c.Data) >= 4 {
			return binary.NativeEndian.Uint32(c.Data), true
		}
	}
	return 0, false
}

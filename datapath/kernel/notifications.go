package kernel

import (
	"fmt"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// notifications queues the events of all namespaces until they are taken. It keeps only the latest
// event for each object.
type notifications struct {
	ready chan struct{} // capacity 1

	mu     sync.Mutex
	events map[any]datapath.Event
	lost   bool

	overruns atomic.Uint64

	wireGuardPoll time.Duration // interval of the events that WireGuard devices are polled for
}

func newNotifications() *notifications {
	return &notifications{
		ready: make(chan struct{}, 1), events: map[any]datapath.Event{},
		wireGuardPoll: wireGuardPollInterval,
	}
}

func (r *notifications) add(events []datapath.Event, lost bool) {
	if len(events) == 0 && !lost {
		return
	}

	r.mu.Lock()
	for _, n := range events {
		r.events[n.Key()] = n
	}
	r.lost = r.lost || lost
	r.mu.Unlock()

	if lost {
		r.overruns.Add(1)
	}
	select {
	case r.ready <- struct{}{}:
	default:
	}
}

// Notified returns a channel that signals when TakeNotifications has events. It is safe for
// concurrent use.
func (r *notifications) Notified() <-chan struct{} { return r.ready }

// TakeNotifications returns the events since the last call, and whether any were lost. It is safe
// for concurrent use.
func (r *notifications) TakeNotifications() (events []datapath.Event, lost bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, n := range r.events {
		events = append(events, n)
	}
	lost = r.lost
	r.events, r.lost = map[any]datapath.Event{}, false // a new map, to free the memory of a burst
	return events, lost
}

// groups are the netlink multicast groups to join in the host's namespace and in each of heddle's,
// by protocol.
var groups = map[int][]int{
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
	ns       datapath.NS
	queue    *notifications
	tables   *nft.Tables
	settings *settingsWatch
	sockets  []*os.File
	unshare  func()              // nil unless the shared listener is used
	links    map[int32]rtnl.Link // as of the last notification
	readers  sync.WaitGroup
	closed   chan struct{}
	file     *os.File   // the namespace
	command  []string   // runs a userspace WireGuard device
	mu       sync.Mutex // guards links and polling
	polling  bool       // pollWireGuard is running
}

// watchIn starts reading the notifications of an open namespace.
func (k *Kernel) watchIn(ns datapath.NS, h *rtnl.Conn) (*watcher, error) {
	w := &watcher{
		ns:       ns,
		queue:    k.notifications,
		tables:   k.Tables,
		settings: k.settings,
		links:    map[int32]rtnl.Link{},
		closed:   make(chan struct{}),
		file:     h.File,
		command:  k.wireguard,
	}

	usesShared := ns != (datapath.NS{}) && len(k.own) >= ownListeners
	err := netns.Visit(h.File, func() error {
		for protocol, list := range groups {
			if usesShared && protocol == unix.NETLINK_ROUTE {
				continue
			}
			s, err := netlink.Listen(protocol, list...)
			if err != nil {
				return err
			}
			w.sockets = append(w.sockets, s)
		}
		return nil
	})

	w.mu.Lock() // hold back notifications until the links are known
	if err == nil && usesShared {
		w.unshare, err = k.share(w)
	}
	if err == nil { // list after subscribing, so that no change is missed
		var links []rtnl.Link
		links, err = h.Links()
		for _, l := range links {
			w.links[l.Index] = l
		}
	}
	w.mu.Unlock()
	if err != nil {
		w.close()
		return nil, err
	}

	for _, s := range w.sockets {
		w.readers.Go(func() { w.read(s) })
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.startPollingWireGuard()
	return w, nil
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

// read dispatches the notifications from a socket. After an overrun, the kernel reports ENOBUFS
// once and drops every notification until the socket is drained, so the loss is reported only then.
func (w *watcher) read(s *os.File) {
	raw, err := s.SyscallConn()
	if err != nil {
		return // closed
	}

	buf := make([]byte, netlink.MaxNotificationSize)
	for lost := false; ; {
		var n int
		var err error
		closed := raw.Read(func(fd uintptr) (done bool) {
			n, err = unix.Read(int(fd), buf)
			if err == unix.EAGAIN && lost {
				w.queue.add(nil, true)
				lost = false
			}
			return err != unix.EAGAIN
		})

		switch {
		case closed != nil:
			return
		case err == unix.ENOBUFS:
			lost = true
		case err == unix.EINTR:
		case err != nil:
			return
		default:
			messages, err := syscall.ParseNetlinkMessage(buf[:n])
			lost = lost || err != nil
			w.dispatch(messages)
		}
	}
}

func (w *watcher) dispatch(messages []syscall.NetlinkMessage) {
	var events []datapath.Event
	w.mu.Lock()
	for _, m := range messages {
		events = append(events, w.decode(m)...)
	}
	w.mu.Unlock()
	w.queue.add(events, false)
}

// decode returns the events in a notification that concern heddle's objects or the namespaces that
// it owns.
func (w *watcher) decode(m syscall.NetlinkMessage) []datapath.Event {
	if t := m.Header.Type; t>>8 == unix.NFNL_SUBSYS_NFTABLES {
		return w.decodeTable(m)
	}

	b := m.Data
	switch m.Header.Type {
	case unix.RTM_NEWLINK, unix.RTM_DELLINK:
		return w.decodeLink(b, m.Header.Type == unix.RTM_DELLINK)
	case unix.RTM_NEWADDR, unix.RTM_DELADDR:
		return w.decodeAddr(b, m.Header.Type == unix.RTM_DELADDR)
	case unix.RTM_NEWNEIGH, unix.RTM_DELNEIGH:
		if len(b) >= unix.SizeofNdMsg && b[0] == unix.AF_BRIDGE {
			return w.decodeFDB(b, m.Header.Type == unix.RTM_DELNEIGH)
		}
		return w.decodeNeighbor(b, m.Header.Type == unix.RTM_DELNEIGH)
	case unix.RTM_NEWQDISC, unix.RTM_DELQDISC:
		return w.decodeQdisc(b, m.Header.Type == unix.RTM_DELQDISC)
	case unix.RTM_NEWNETCONF:
		// Every new link causes one, but only the host has watched settings for single links.
		if w.ns == (datapath.NS{}) || !isLinkNetconf(b) {
			w.settings.recheck(w.ns)
		}
	case unix.RTM_NEWRULE, unix.RTM_DELRULE:
		if r, ours := rtnl.ParseRule(w.ns, b); ours && w.ns != (datapath.NS{}) {
			gone := m.Header.Type == unix.RTM_DELRULE
			return []datapath.Event{datapath.RuleEvent{RuleKey: r, Gone: gone}}
		}
	case unix.RTM_NEWROUTE, unix.RTM_DELROUTE:
		return w.decodeRoute(m)
	}
	return nil
}

func (w *watcher) decodeRoute(m syscall.NetlinkMessage) []datapath.Event {
	r, ok := rtnl.ParseRoute(m.Data)
	link := w.links[r.Link].Name
	gone := m.Header.Type == unix.RTM_DELROUTE
	if row, ours := r.Row(w.ns, link); ok && ours {
		return []datapath.Event{datapath.RouteEvent{Route: row, Gone: gone}}
	}

	// An address counts as missing without its connected route; see readAddresses.
	if gone && r.Connected() && r.Source.IsValid() && link != "" {
		prefix := netip.PrefixFrom(r.Source, r.Prefix.Bits())
		return []datapath.Event{datapath.AddressEvent{
			Address: datapath.Address{NS: w.ns, Link: link, Prefix: prefix}, Gone: true,
		}}
	}

	if e, isRemoval := decodeRemoval(m); isRemoval && (link != "" || !gone) {
		e.NS = w.ns
		return []datapath.Event{e}
	}
	return nil
}

// isLinkNetconf reports whether a netconf notification is about one link, rather than "all" or
// "default", which have negative indexes.
func isLinkNetconf(b []byte) bool {
	const header, ifindex = 4, 1 // the aligned size of struct netconfmsg, and NETCONFA_IFINDEX
	return len(b) > header && int32(netlink.U32(netlink.Attribute(b[header:], ifindex))) > 0
}

func (w *watcher) decodeLink(b []byte, gone bool) []datapath.Event {
	l := rtnl.ParseLink(b)
	key := datapath.LinkKey{NS: w.ns, Name: l.Name}
	switch {
	case len(b) < unix.SizeofIfInfomsg || l.Name == "":
		return nil
	case b[0] == unix.AF_BRIDGE: // a bridge port's attributes
		if flags, learning, ok := rtnl.ParsePort(b); ok && !gone {
			return []datapath.Event{datapath.PortEvent{Link: key, Port: flags, Altered: learning}}
		}
		return nil
	case l.Name == "lo" && w.ns == (datapath.NS{}),
		l.Kind == "" && l.Name != "lo" && w.ns != (datapath.NS{}), fallbackDevices[l.Name]:
		return nil
	}

	var events []datapath.Event
	if old := w.links[l.Index]; old.Name != "" && old.Name != l.Name {
		events = append(events, linkEvent(w.ns, old, true))
	}
	w.links[l.Index] = l
	if gone {
		delete(w.links, l.Index)
	}
	if l.Kind == string(datapath.WireGuard) {
		w.startPollingWireGuard()
	}
	return append(events, linkEvent(w.ns, l, gone))
}

func linkEvent(ns datapath.NS, l rtnl.Link, gone bool) datapath.Event {
	up := l.Up && (l.Kind != string(datapath.Veth) || l.Running())
	row := datapath.Link{
		NS: ns, Name: l.Name, Owner: l.Owner(), Kind: datapath.Kind(l.Kind), MAC: l.MAC, MTU: l.MTU,
	}
	return datapath.LinkEvent{
		Link: datapath.LinkState{Link: row, Up: up}, Index: l.Index, Gone: gone,
	}
}

func (w *watcher) decodeAddr(b []byte, gone bool) []datapath.Event {
	row, ok := rtnl.ParseAddr(b)
	l := w.links[row.Index]
	if !ok || l.Name == "" {
		return nil
	}

	events := []datapath.Event{
		datapath.AddressEvent{
			Address: datapath.Address{NS: w.ns, Link: l.Name, Prefix: row.Prefix}, Gone: gone,
		},
	}
	if w.ns != (datapath.NS{}) || l.Name == "lo" || l.Ours() || b[3] != unix.RT_SCOPE_UNIVERSE {
		return events
	}
	// Replies to workloads may start or stop arriving on this link, so its forwarding setting has
	// to be checked.
	if w.settings.lacks(w.ns, forwarding(l.Name)) != gone {
		events = append(events, datapath.SysctlEvent{NS: w.ns})
	}
	return events
}

func (w *watcher) decodeNeighbor(b []byte, gone bool) []datapath.Event {
	n, index, permanent, ok := rtnl.ParseNeighbor(b)
	if !ok || w.links[index].Name == "" {
		return nil
	}
	n.NS, n.Link = w.ns, w.links[index].Name
	return []datapath.Event{datapath.NeighborEvent{Neighbor: n, Gone: gone || !permanent}}
}

func (w *watcher) decodeFDB(b []byte, gone bool) []datapath.Event {
	e, ok := rtnl.ParseFDB(b)
	l := w.links[e.Index]
	if !ok || l.Name == "" || !e.Self && !e.Static {
		return nil
	}
	if e.Self && l.Kind != string(datapath.VXLAN) {
		return nil
	}

	f := datapath.FDBEntry{NS: w.ns, Link: l.Name, MAC: e.MAC}
	if e.Self {
		f.VTEP = e.VTEP
	}
	return []datapath.Event{datapath.FDBEvent{FDBEntry: f, Self: e.Self, Gone: gone}}
}

// decodeTable reports changes by other processes to heddle's tables and to the iptables chains
// that it shares with them. It omits balancers, which the reconciler does not repair; see WatchRules.
func (w *watcher) decodeTable(m syscall.NetlinkMessage) []datapath.Event {
	table := nft.TableOf(m)
	isShared := w.ns == (datapath.NS{}) && nft.AffectsAcceptRules(m)
	isReconciled := nft.IsOurs(table) && !nft.IsBalancer(table)
	if (isShared || isReconciled) && !w.tables.IsOwnPortID(m.Header.Pid) {
		return []datapath.Event{datapath.TableEvent{NS: w.ns, Table: table}}
	}
	return nil
}

// nameWatch reports named namespaces that are deleted or renamed.
type nameWatch struct {
	file *os.File
	done chan struct{}
}

// watchNames starts watching the directory of named namespaces, unless it is already watched.
func (k *Kernel) watchNames() error {
	if k.names != nil {
		return nil
	}

	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return fmt.Errorf("failed to watch %s: %w", k.resolver.Named, err)
	}
	if _, err := unix.InotifyAddWatch(fd, string(k.resolver.Named),
		unix.IN_DELETE|unix.IN_MOVED_FROM); err != nil {
		unix.Close(fd)
		return fmt.Errorf("failed to watch %s: %w", k.resolver.Named, err)
	}

	k.names = &nameWatch{os.NewFile(uintptr(fd), "inotify"), make(chan struct{})}
	go func(n *nameWatch) {
		defer close(n.done)
		n.read(k.notifications)
	}(k.names)
	return nil
}

func (n *nameWatch) close() {
	n.file.Close()
	<-n.done
}

func (n *nameWatch) read(queue *notifications) {
	const maskOffset, lenOffset = 4, 12 // in struct inotify_event
	buf := make([]byte, 16*(unix.SizeofInotifyEvent+unix.NAME_MAX+1))
	for {
		c, err := n.file.Read(buf)
		if err != nil {
			return // closed
		}

		var events []datapath.Event
		lost := false
		for b := buf[:c]; len(b) >= unix.SizeofInotifyEvent; {
			length := int(netlink.U32(b[lenOffset:]))
			lost = lost || netlink.U32(b[maskOffset:])&unix.IN_Q_OVERFLOW != 0
			if name := netlink.Text(b[unix.SizeofInotifyEvent:][:length]); name != "" {
				events = append(events, datapath.NamespaceEvent{Name: name})
			}
			b = b[unix.SizeofInotifyEvent+length:]
		}
		queue.add(events, lost)
	}
}

package kernel

import (
	"fmt"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// notifications collects what notifications say, from all namespaces, until somebody takes it. What
// the same object was before is forgotten, so that it holds one word for each.
type notifications struct {
	stirred chan struct{} // size 1

	mu   sync.Mutex
	news map[any]datapath.News
	lost bool

	overruns atomic.Uint64
}

func newNotifications() *notifications {
	return &notifications{stirred: make(chan struct{}, 1), news: map[any]datapath.News{}}
}

func (r *notifications) add(news []datapath.News, lost bool) {
	if len(news) == 0 && !lost {
		return
	}
	r.mu.Lock()
	for _, n := range news {
		r.news[n.Key()] = n
	}
	r.lost = r.lost || lost
	r.mu.Unlock()
	if lost {
		r.overruns.Add(1)
	}
	select {
	case r.stirred <- struct{}{}:
	default:
	}
}

// Notified signals that TakeNotifications has something. Any goroutine may call it.
func (r *notifications) Notified() <-chan struct{} { return r.stirred }

// TakeNotifications is what notifications said since the last call. With lost some are missing. Any
// goroutine may call it.
func (r *notifications) TakeNotifications() (news []datapath.News, lost bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, n := range r.news {
		news = append(news, n)
	}
	lost = r.lost
	r.news, r.lost = map[any]datapath.News{}, false // a burst's map would stay as large as it was
	return news, lost
}

// groups are the notifications that are read in each namespace of heddle's, and in the host's.
var groups = map[int][]int{
	unix.NETLINK_ROUTE: {
		unix.RTNLGRP_LINK, unix.RTNLGRP_NEIGH, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR,
		unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE,
		unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV6_RULE,
	},
	unix.NETLINK_NETFILTER: {unix.NFNLGRP_NFTABLES},
}

// watcher reads the notifications of one namespace until it is closed.
type watcher struct {
	ns      datapath.NS
	room    *notifications
	tables  *nft.Tables
	held    *settingsWatch
	sockets []*os.File
	unshare func()              // nil unless the shared listener tells it
	links   map[int32]rtnl.Link // as last told
	readers sync.WaitGroup
	closed  chan struct{}
	file    *os.File   // the namespace
	command []string   // of processes of WireGuard devices
	mu      sync.Mutex // guards links and looking
	looking bool       // at WireGuard devices
}

// watchIn begins to read the notifications of an open namespace.
func (k *Kernel) watchIn(ns datapath.NS, h *rtnl.Conn) (*watcher, error) {
	w := &watcher{
		ns: ns, room: k.notifications, tables: k.Tables, held: k.settings,
		links:  map[int32]rtnl.Link{},
		closed: make(chan struct{}), file: h.File, command: k.wireguard,
	}
	shares := ns != (datapath.NS{}) && len(k.own) >= ownListeners
	err := netns.Visit(h.File, func() error {
		for protocol, list := range groups {
			if shares && protocol == unix.NETLINK_ROUTE {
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
	w.mu.Lock() // nothing is told before the links are known
	if err == nil && shares {
		w.unshare, err = k.share(w)
	}
	if err == nil { // after the subscription, so that no change is missed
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

// read passes on what a socket tells. When the kernel drops something it says so once, and drops
// all that follows until the socket was read empty: only then it is time to look what is missing.
func (w *watcher) read(s *os.File) {
	raw, err := s.SyscallConn()
	if err != nil {
		return // closed
	}
	buf := make([]byte, netlink.NewsSize)
	for lost := false; ; {
		var n int
		var err error
		closed := raw.Read(func(fd uintptr) (done bool) {
			n, err = unix.Read(int(fd), buf)
			if err == unix.EAGAIN && lost {
				w.room.add(nil, true)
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
			w.tell(messages)
		}
	}
}

func (w *watcher) tell(messages []syscall.NetlinkMessage) {
	var news []datapath.News
	w.mu.Lock()
	for _, m := range messages {
		news = append(news, w.decode(m)...)
	}
	w.mu.Unlock()
	w.room.add(news, false)
}

// decode is what a notification says of heddle's objects, and of what stands among them.
func (w *watcher) decode(m syscall.NetlinkMessage) []datapath.News {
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
	case unix.RTM_NEWRULE, unix.RTM_DELRULE:
		if r, ours := rtnl.ParseRule(w.ns, b); ours && w.ns != (datapath.NS{}) {
			gone := m.Header.Type == unix.RTM_DELRULE
			return []datapath.News{datapath.RuleNews{RuleKey: r, Gone: gone}}
		}
	case unix.RTM_NEWROUTE, unix.RTM_DELROUTE:
		r, ok := rtnl.ParseRoute(b)
		link, gone := w.links[r.Link].Name, m.Header.Type == unix.RTM_DELROUTE
		if row, ours := r.Row(w.ns, link); ok && ours {
			return []datapath.News{datapath.RouteNews{Route: row, Gone: gone}}
		}
		if gone && r.Connected() && r.Source.IsValid() && link != "" { // see readAddresses
			at := netip.PrefixFrom(r.Source, r.Prefix.Bits())
			return []datapath.News{datapath.AddressNews{
				Address: datapath.Address{NS: w.ns, Link: link, Prefix: at}, Gone: true,
			}}
		}
	}
	return nil
}

func (w *watcher) decodeLink(b []byte, gone bool) []datapath.News {
	l := rtnl.ParseLink(b)
	key := datapath.LinkKey{NS: w.ns, Name: l.Name}
	switch {
	case len(b) < unix.SizeofIfInfomsg || l.Name == "":
		return nil
	case b[0] == unix.AF_BRIDGE: // a bridge tells of its port
		if flags, learning, ok := rtnl.ParsePort(b); ok && !gone {
			return []datapath.News{datapath.PortNews{Link: key, Port: flags, Altered: learning}}
		}
		return nil
	case l.Name == "lo" && w.ns == (datapath.NS{}),
		l.Kind == "" && l.Name != "lo" && w.ns != (datapath.NS{}), fallbackDevices[l.Name]:
		return nil
	}
	var news []datapath.News
	if old := w.links[l.Index]; old.Name != "" && old.Name != l.Name {
		news = append(news, linkNews(w.ns, old, true))
	}
	if w.links[l.Index] = l; gone {
		delete(w.links, l.Index)
	}
	if l.Kind == string(datapath.WireGuard) {
		w.startPollingWireGuard()
	}
	return append(news, linkNews(w.ns, l, gone))
}

func linkNews(ns datapath.NS, l rtnl.Link, gone bool) datapath.News {
	up := l.Up && (l.Kind != string(datapath.Veth) || l.Running())
	row := datapath.Link{
		NS: ns, Name: l.Name, Owner: l.Owner(), Kind: datapath.Kind(l.Kind), MAC: l.MAC, MTU: l.MTU,
	}
	return datapath.LinkNews{
		Link: datapath.LinkState{Link: row, Up: up}, Index: l.Index, Gone: gone,
	}
}

func (w *watcher) decodeAddr(b []byte, gone bool) []datapath.News {
	row, ok := rtnl.ParseAddr(b)
	l := w.links[row.Index]
	if !ok || l.Name == "" {
		return nil
	}
	news := []datapath.News{
		datapath.AddressNews{
			Address: datapath.Address{NS: w.ns, Link: l.Name, Prefix: row.Prefix}, Gone: gone,
		},
	}
	if w.ns != (datapath.NS{}) || l.Name == "lo" || l.Ours() || b[3] != unix.RT_SCOPE_UNIVERSE {
		return news
	}
	// what workloads asked for may be answered there from now on, or no more
	if w.held.lacks(w.ns, forwarding(l.Name)) != gone {
		news = append(news, datapath.SettingsNews{NS: w.ns})
	}
	return news
}

func (w *watcher) decodeNeighbor(b []byte, gone bool) []datapath.News {
	n, index, permanent, ok := rtnl.ParseNeighbor(b)
	if !ok || w.links[index].Name == "" {
		return nil
	}
	n.NS, n.Link = w.ns, w.links[index].Name
	return []datapath.News{datapath.NeighborNews{Neighbor: n, Gone: gone || !permanent}}
}

func (w *watcher) decodeFDB(b []byte, gone bool) []datapath.News {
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
	return []datapath.News{datapath.FDBNews{FDBEntry: f, Self: e.Self, Gone: gone}}
}

// decodeTable reports changes by other processes to heddle's tables and to the iptables chains
// that it shares with them.
func (w *watcher) decodeTable(m syscall.NetlinkMessage) []datapath.News {
	shared := w.ns == (datapath.NS{}) && nft.AffectsAcceptRules(m)
	if table := nft.TableOf(m); (shared || nft.IsOurs(table)) && !w.tables.Did(m.Header.Pid) {
		return []datapath.News{datapath.TableNews{NS: w.ns, Table: table}}
	}
	return nil
}

// nameWatch tells of names of namespaces that are taken away.
type nameWatch struct {
	file *os.File
	done chan struct{}
}

// watchNames begins to watch the directory of named namespaces, once.
func (k *Kernel) watchNames() error {
	if k.names != nil {
		return nil
	}
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return fmt.Errorf("watch %s: %w", k.places.Named, err)
	}
	if _, err := unix.InotifyAddWatch(fd, string(k.places.Named),
		unix.IN_DELETE|unix.IN_MOVED_FROM); err != nil {
		unix.Close(fd)
		return fmt.Errorf("watch %s: %w", k.places.Named, err)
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

func (n *nameWatch) read(room *notifications) {
	buf := make([]byte, 16*(unix.SizeofInotifyEvent+unix.NAME_MAX+1))
	for {
		c, err := n.file.Read(buf)
		if err != nil {
			return // closed
		}
		var news []datapath.News
		lost := false
		for b := buf[:c]; len(b) >= unix.SizeofInotifyEvent; {
			length := int(netlink.U32(b[12:]))
			lost = lost || netlink.U32(b[4:])&unix.IN_Q_OVERFLOW != 0
			if name := netlink.Text(b[unix.SizeofInotifyEvent:][:length]); name != "" {
				news = append(news, datapath.NamespaceNews{Name: name})
			}
			b = b[unix.SizeofInotifyEvent+length:]
		}
		room.add(news, lost)
	}
}

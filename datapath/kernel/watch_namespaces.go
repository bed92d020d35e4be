package kernel

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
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

// foreignNamespaces tells of rules and links in namespaces of others. A socket in such a namespace
// would keep it alive; one in the host's hears of all namespaces that have a number there. The
// number does not keep a namespace alive, and goes with it.
type foreignNamespaces struct {
	places netns.Places
	news   *notifications
	changers

	mu      sync.Mutex
	numbers map[datapath.NS]number
	changed func(ns datapath.NS, generation uint32, lost bool) // nil while nobody watches
}

// number is what the host calls a namespace of that inode.
type number struct {
	id    uint32
	inode uint64
}

// addNamespace gives a namespace a number in the host's, if it has none.
func (a *foreignNamespaces) addNamespace(ns datapath.NS, file *os.File, inode uint64) error {
	a.mu.Lock()
	known := a.numbers[ns].inode == inode
	a.mu.Unlock()
	if ns.Path == "" || known {
		return nil
	}
	host, err := rtnl.Open(a.places.Path(datapath.NS{}), 0)
	if err != nil {
		return err
	}
	defer host.Close()
	id, err := host.Number(file)
	if err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.numbers == nil {
		a.numbers = map[datapath.NS]number{}
	}
	a.numbers[ns] = number{id, inode}
	return nil
}

// notify passes on that something has changed in a namespace.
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

// find is the namespace with a number.
func (a *foreignNamespaces) find(id uint32) (datapath.NS, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for ns, n := range a.numbers {
		if n.id == id {
			return ns, true
		}
	}
	return datapath.NS{}, false
}

// ForgetRules says that no balancer of a namespace is wanted any more. Any goroutine may call it.
func (a *foreignNamespaces) ForgetRules(ns datapath.NS) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.numbers, ns)
}

// WatchRules calls changed when rules of nf_tables have changed in a namespace that was opened by
// Balance, with the generation that they have now, and with 0 when heddle has made the namespace,
// until ctx ends. With lost some calls are missing, and ns and generation mean nothing. One
// goroutine may call it at a time.
func (a *foreignNamespaces) WatchRules(
	ctx context.Context, changed func(ns datapath.NS, generation uint32, lost bool),
) error {
	s, err := a.listenInAllNamespaces(unix.NETLINK_NETFILTER, unix.NFNLGRP_NFTABLES)
	if err != nil {
		return fmt.Errorf("watch rules: %w", err)
	}
	defer context.AfterFunc(ctx, func() { s.Close() })()
	defer s.Close()
	a.watch(changed)
	defer a.watch(nil)
	if err := netlink.Receive(s, a.read,
		func() { a.notify(datapath.NS{}, 0, true) }); ctx.Err() == nil {
		return fmt.Errorf("watch rules: %w", err)
	}
	return ctx.Err()
}

// watchLinks tells of links in workloads' namespaces that others have made, until what it returns
// is called.
func (a *foreignNamespaces) watchLinks() (stop func(), err error) {
	s, err := a.listenInAllNamespaces(unix.NETLINK_ROUTE, unix.RTNLGRP_LINK)
	if err != nil {
		return nil, fmt.Errorf("watch links: %w", err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		// until it is closed
		_ = netlink.Receive(s, a.readLinks, func() { a.news.add(nil, true) })
	}()
	return func() { s.Close(); <-done }, nil
}

func (a *foreignNamespaces) readLinks(messages []syscall.NetlinkMessage, oob []byte) {
	ns, known := a.originOf(oob)
	if !known || ns.Inode == 0 { // the host's and heddle's own have watchers of their own
		return
	}
	var news []datapath.News
	for _, m := range messages {
		if l := rtnl.ParseLink(m.Data); l.Kind != "" && m.Data[0] != unix.AF_BRIDGE {
			news = append(news, linkNews(ns, l, m.Header.Type == unix.RTM_DELLINK))
		}
	}
	a.news.add(news, false)
}

// listenInAllNamespaces opens a socket in the host's namespace that hears of all that have a number
// there.
func (a *foreignNamespaces) listenInAllNamespaces(
	protocol int, groups ...int,
) (s *os.File, err error) {
	err = a.places.Do(datapath.NS{}, func() (err error) {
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
		return nil, fmt.Errorf("in all namespaces: %w", err)
	}
	return s, nil
}

// read passes on which namespace has a new generation.
func (a *foreignNamespaces) read(messages []syscall.NetlinkMessage, oob []byte) {
	for _, m := range messages {
		a.changers.note(m)
		generation := nft.GenerationOf(m)
		if ns, known := a.originOf(oob); known && generation != 0 {
			a.notify(ns, generation, false)
		}
	}
}

// originOf is the namespace that a notification comes from; without a number it is the host's.
func (a *foreignNamespaces) originOf(oob []byte) (ns datapath.NS, known bool) {
	if id, has := numberOf(oob); has {
		return a.find(id)
	}
	return ns, true
}

// numberOf is that of the namespace which a notification comes from.
func numberOf(oob []byte) (id uint32, has bool) {
	control, _ := syscall.ParseSocketControlMessage(oob) // the kernel has made them
	for _, c := range control {
		if c.Header.Level == unix.SOL_NETLINK && c.Header.Type == unix.NETLINK_LISTEN_ALL_NSID &&
			len(c.Data) >= 4 {
			return binary.NativeEndian.Uint32(c.Data), true
		}
	}
	return 0, false
}

package hostinfo

import (
	"context"
	"fmt"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/internal/wake"
)

const (
	// from a change until it is looked at, with what came along
	chainSettle = 100 * time.Millisecond
	hostSettle  = 500 * time.Millisecond
	hostSweep   = 30 * time.Second // in case a notification was lost
)

// WatchChains calls changed when it has begun, and when others have made or removed chains of the
// host's firewall, as a container engine does at its start, until ctx ends. Any goroutine may
// call it.
func (h *Host) WatchChains(ctx context.Context, changed func()) error {
	w := watching{
		protocol: unix.NETLINK_NETFILTER, groups: []int{unix.NFNLGRP_NFTABLES},
		relevant: othersChain, settle: chainSettle,
	}
	if err := h.watch(ctx, w, changed); err != nil {
		return fmt.Errorf("watch nf_tables: %w", err)
	}
	return nil
}

// othersChain says whether a message tells of a chain in a table that is not heddle's.
func othersChain(m syscall.NetlinkMessage) bool {
	const subsystem = unix.NFNL_SUBSYS_NFTABLES << 8
	made, removed := m.Header.Type == subsystem|unix.NFT_MSG_NEWCHAIN,
		m.Header.Type == subsystem|unix.NFT_MSG_DELCHAIN
	return (made || removed) && !nft.IsOurs(nft.TableOf(m))
}

// WatchHost calls changed when it has begun, when links, addresses or routes of the host have
// changed, and now and then, until ctx ends. Any goroutine may call it.
func (h *Host) WatchHost(ctx context.Context, changed func()) error {
	w := watching{
		protocol: unix.NETLINK_ROUTE, settle: hostSettle, sweep: hostSweep,
		groups: []int{
			unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR,
			unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE,
		},
		relevant: func(syscall.NetlinkMessage) bool { return true },
	}
	if err := h.watch(ctx, w, changed); err != nil {
		return fmt.Errorf("watch the host's addresses: %w", err)
	}
	return nil
}

// watching says which of the kernel's notifications count.
type watching struct {
	protocol int
	groups   []int
	relevant func(syscall.NetlinkMessage) bool
	settle   time.Duration
	sweep    time.Duration // 0 is never
}

// watch calls changed when it listens, after relevant notifications in the host's namespace, and
// after any that were lost, until ctx ends.
func (h *Host) watch(ctx context.Context, w watching, changed func()) error {
	var s *os.File
	err := h.places.Do(datapath.NS{}, func() (err error) {
		s, err = netlink.Listen(w.protocol, w.groups...)
		return err
	})
	if err != nil {
		return err
	}
	ended, news := make(chan error, 1), wake.New()
	go func() { ended <- w.read(s, news) }()
	defer func() { s.Close(); <-ended }()
	var sweep <-chan time.Time
	if w.sweep > 0 {
		t := time.NewTicker(w.sweep)
		defer t.Stop()
		sweep = t.C
	}
	for {
		changed()
		select {
		case <-ctx.Done():
			return nil
		case err := <-ended:
			ended <- err
			return err
		case <-sweep:
		case <-news:
			select {
			case <-ctx.Done():
				return nil
			case <-time.After(w.settle):
			}
			select { // what came meanwhile
			case <-news:
			default:
			}
		}
	}
}

// read signals news until the socket is closed.
func (w watching) read(s *os.File, news wake.Signal) error {
	return netlink.Receive(s, func(messages []syscall.NetlinkMessage, _ []byte) {
		if slices.ContainsFunc(messages, w.relevant) {
			news.Send()
		}
	}, news.Send) // what was lost must be looked up
}

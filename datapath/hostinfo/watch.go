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
	// Delays after a notification, to coalesce related changes.
	chainSettle = 100 * time.Millisecond
	hostSettle  = 500 * time.Millisecond
	hostSweep   = 30 * time.Second // in case a notification was lost
)

// WatchChains calls changed once it has subscribed, and then whenever another process adds or
// removes a chain in the host's firewall, as a container engine does when it starts. It runs until
// ctx is done.
func (h *Host) WatchChains(ctx context.Context, changed func()) error {
	sub := subscription{
		protocol: unix.NETLINK_NETFILTER,
		groups:   []int{unix.NFNLGRP_NFTABLES},
		relevant: isForeignChain,
		settle:   chainSettle,
	}
	if err := h.watch(ctx, sub, changed); err != nil {
		return fmt.Errorf("failed to watch nftables: %w", err)
	}
	return nil
}

// isForeignChain reports whether m adds or deletes a chain in a table that is not heddle's.
func isForeignChain(m syscall.NetlinkMessage) bool {
	const subsystem = unix.NFNL_SUBSYS_NFTABLES << 8
	created := m.Header.Type == subsystem|unix.NFT_MSG_NEWCHAIN
	removed := m.Header.Type == subsystem|unix.NFT_MSG_DELCHAIN
	return (created || removed) && !nft.IsOurs(nft.TableOf(m))
}

// WatchHost calls changed once it has subscribed, whenever the host's links, addresses or routes
// change, and periodically. It runs until ctx is done.
func (h *Host) WatchHost(ctx context.Context, changed func()) error {
	sub := subscription{
		protocol: unix.NETLINK_ROUTE,
		groups: []int{
			unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR,
			unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE,
		},
		relevant: anyMessage,
		settle:   hostSettle,
		sweep:    wake.Backstop(hostSweep),
	}
	if err := h.watch(ctx, sub, changed); err != nil {
		return fmt.Errorf("failed to watch the host's addresses: %w", err)
	}
	return nil
}

func anyMessage(syscall.NetlinkMessage) bool { return true }

// subscription selects kernel notifications.
type subscription struct {
	protocol int
	groups   []int
	relevant func(syscall.NetlinkMessage) bool
	settle   time.Duration // delay after a notification
	sweep    time.Duration // interval of unconditional calls, or 0 for none
}

// watch calls changed once it has subscribed in the host's namespace, after relevant notifications,
// and after any were lost. It runs until ctx is done.
func (h *Host) watch(ctx context.Context, sub subscription, changed func()) error {
	socket, err := h.subscribe(datapath.NS{}, sub.protocol, sub.groups)
	if err != nil {
		return err
	}

	signal := wake.New()
	ended := make(chan error, 1)
	go func() { ended <- sub.read(socket, signal) }()
	defer func() {
		socket.Close()
		<-ended
	}()

	var sweep <-chan time.Time
	if sub.sweep > 0 {
		ticker := time.NewTicker(sub.sweep)
		defer ticker.Stop()
		sweep = ticker.C
	}

	for {
		changed()
		select {
		case <-ctx.Done():
			return nil
		case err := <-ended:
			ended <- err // for the deferred function
			return err
		case <-sweep:
		case <-signal:
			select {
			case <-ctx.Done():
				return nil
			case <-time.After(sub.settle):
			}
			select { // discard a signal from the settling period
			case <-signal:
			default:
			}
		}
	}
}

// subscribe opens a socket that receives the notifications of multicast groups in a namespace.
func (h *Host) subscribe(ns datapath.NS, protocol int, groups []int) (socket *os.File, err error) {
	err = h.resolver.Do(ns, func() (err error) {
		socket, err = netlink.Listen(protocol, groups...)
		return err
	})
	return socket, err
}

// read signals relevant notifications until the socket is closed.
func (sub subscription) read(socket *os.File, signal wake.Signal) error {
	return netlink.Receive(socket, func(messages []syscall.NetlinkMessage, _ []byte) {
		if slices.ContainsFunc(messages, sub.relevant) {
			signal.Send()
		}
	}, signal.Send) // a lost notification may have been relevant
}

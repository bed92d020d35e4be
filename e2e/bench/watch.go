//go:build linux

package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// fdbWatcher records the times of the kernel's FDB and neighbor notifications in one network
// namespace.
type fdbWatcher struct {
	fd   int
	quit chan struct{}
	done chan struct{}

	mu      sync.Mutex
	added   map[string][]time.Time // new entries, by MAC
	removed map[string][]time.Time // removed FDB entries, by MAC
}

// watchNetwork starts watching a network on a host. The caller must close the watcher.
func watchNetwork(ctx context.Context, c *cluster.Cluster, h *lab.Host, network string) (*fdbWatcher, error) {
	var rows []cluster.Network
	if err := c.JSON(ctx, h, &rows, "network", "inspect", network); err != nil {
		return nil, err
	}
	if len(rows) != 1 || rows[0].Namespace == "" {
		return nil, fmt.Errorf("%s has no namespace for %s", h.Name(), network)
	}
	w, err := watchNS(h.Path("/run/netns/" + rows[0].Namespace))
	if err != nil {
		return nil, fmt.Errorf("failed to watch %s: %w", h.Name(), err)
	}
	return w, nil
}

// watchNS watches the network namespace at a path.
func watchNS(path string) (*fdbWatcher, error) {
	w := &fdbWatcher{
		quit: make(chan struct{}), done: make(chan struct{}), added: map[string][]time.Time{},
		removed: map[string][]time.Time{},
	}
	err := lab.InNetNS(path, func() (err error) {
		w.fd, err = unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC,
			unix.NETLINK_ROUTE)
		if err != nil {
			return err
		}
		// Thousands of notifications can arrive at once.
		_ = unix.SetsockoptInt(w.fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 32<<20)
		_ = unix.SetsockoptTimeval(w.fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO,
			&unix.Timeval{Usec: 100_000})
		return unix.Bind(w.fd,
			&unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: 1 << (unix.RTNLGRP_NEIGH - 1)})
	})
	if err != nil {
		return nil, err
	}
	go w.read()
	return w, nil
}

func (w *fdbWatcher) close() {
	close(w.quit)
	<-w.done
	unix.Close(w.fd)
}

func (w *fdbWatcher) read() {
	defer close(w.done)
	buf := make([]byte, 64<<10)
	for {
		select {
		case <-w.quit:
			return
		default:
		}
		n, _, err := unix.Recvfrom(w.fd, buf, 0)
		if err != nil {
			continue // the receive timeout, which lets the loop check quit
		}
		at := time.Now()
		w.mu.Lock()
		forEachNeighborMessage(buf[:n], func(kind uint16, mac string) {
			switch kind {
			case unix.RTM_NEWNEIGH:
				w.added[mac] = append(w.added[mac], at)
			case unix.RTM_DELNEIGH:
				w.removed[mac] = append(w.removed[mac], at)
			}
		})
		w.mu.Unlock()
	}
}

// forEachNeighborMessage calls f for every message in a netlink datagram that has a MAC. A message
// is a struct nlmsghdr, a struct ndmsg and attributes; see rtnetlink(7).
func forEachNeighborMessage(b []byte, f func(kind uint16, mac string)) {
	for len(b) >= 16 {
		size := int(binary.NativeEndian.Uint32(b))
		if size < 16 || size > len(b) {
			return
		}
		if size >= 28 {
			for a := b[28:size]; len(a) >= 4; {
				n := int(binary.NativeEndian.Uint16(a))
				if n < 4 || n > len(a) {
					break
				}
				if binary.NativeEndian.Uint16(a[2:]) == unix.NDA_LLADDR {
					f(binary.NativeEndian.Uint16(b[4:]), net.HardwareAddr(a[4:n]).String())
				}
				a = a[min(len(a), (n+3)&^3):]
			}
		}
		b = b[min(len(b), (size+3)&^3):]
	}
}

func (w *fdbWatcher) entryTimes(mac string) []time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return append([]time.Time(nil), w.added[mac]...)
}

// A remote endpoint causes four notifications: an FDB entry each for the VXLAN device and the
// bridge, and a neighbor entry for each of its two addresses. On removal, only the first two
// include the MAC.
const (
	entriesPerEndpoint  = 4
	removalsPerEndpoint = 2
)

// converged reports whether all entries of the added MACs have appeared and all those of the
// removed MACs have gone, and returns the time of the last change.
func (w *fdbWatcher) converged(added, removed []string) (last time.Time, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range []struct {
		macs []string
		at   map[string][]time.Time
		n    int
	}{{added, w.added, entriesPerEndpoint}, {removed, w.removed, removalsPerEndpoint}} {
		for _, mac := range c.macs {
			t := c.at[mac]
			if len(t) < c.n {
				return time.Time{}, false
			}
			if t[c.n-1].After(last) {
				last = t[c.n-1]
			}
		}
	}
	return last, true
}

// propagationDelay returns the milliseconds between two events: the MAC's last entry on its own
// node that precedes any remote entry, and its last entry on the other node. A node publishes an
// endpoint while it programs its own kernel, so the other node may be first. The time then counts
// from the first local entry, and can be negative.
func propagationDelay(origin, observer *fdbWatcher, mac string) (float64, error) {
	var localTimes, remote []time.Time
	for end := time.Now().Add(2 * time.Second); len(remote) < entriesPerEndpoint ||
		len(localTimes) == 0; time.Sleep(time.Millisecond) {
		if localTimes, remote = origin.entryTimes(mac), observer.entryTimes(mac); time.Now().After(end) {
			return 0, fmt.Errorf("saw %d of %d remote entries within 2 s, and %d local ones", len(remote),
				entriesPerEndpoint, len(localTimes))
		}
	}
	local := localTimes[0]
	for _, t := range localTimes {
		if t.Before(remote[0]) {
			local = t
		}
	}
	return float64(remote[entriesPerEndpoint-1].Sub(local).Microseconds()) / 1000, nil
}

// wait polls converged for at most d.
func (w *fdbWatcher) wait(
	ctx context.Context, d time.Duration, added, removed []string,
) (time.Time, error) {
	for end := time.Now().Add(d); ; {
		if last, ok := w.converged(added, removed); ok {
			return last, nil
		}
		if time.Now().After(end) {
			return time.Time{}, fmt.Errorf("entries of %d added and %d removed endpoints did not converge within %s", len(added), len(removed), d)
		}
		if err := sleepUntil(ctx, time.After(5*time.Millisecond)); err != nil {
			return time.Time{}, err
		}
	}
}

// watchAll watches a network on all hosts, which must be participants. The returned function closes
// the watchers.
func (b *bench) watchAll(
	ctx context.Context, network string,
) (map[*lab.Host]*fdbWatcher, func(), error) {
	all := map[*lab.Host]*fdbWatcher{}
	closeAll := func() {
		for _, w := range all {
			w.close()
		}
	}
	for _, h := range b.c.Hosts() {
		w, err := watchNetwork(ctx, b.c, h, network)
		if err != nil {
			closeAll()
			return nil, nil, err
		}
		all[h] = w
	}
	return all, closeAll, nil
}

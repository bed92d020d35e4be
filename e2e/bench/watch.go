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

// watcher records the times of the kernel's FDB and neighbour notifications in one network
// namespace.
type watcher struct {
	fd   int
	quit chan struct{}
	done chan struct{}

	mu   sync.Mutex
	seen map[string][]time.Time // new entries, by MAC
	gone map[string][]time.Time // removed FDB entries, by MAC
}

// watch starts watching a network on a host. The caller must close the watcher.
func watch(ctx context.Context, c *cluster.Cluster, h *lab.Host, network string) (*watcher, error) {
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
func watchNS(path string) (*watcher, error) {
	w := &watcher{
		quit: make(chan struct{}), done: make(chan struct{}), seen: map[string][]time.Time{},
		gone: map[string][]time.Time{},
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

func (w *watcher) close() {
	close(w.quit)
	<-w.done
	unix.Close(w.fd)
}

func (w *watcher) read() {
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
		each(buf[:n], func(kind uint16, mac string) {
			switch kind {
			case unix.RTM_NEWNEIGH:
				w.seen[mac] = append(w.seen[mac], at)
			case unix.RTM_DELNEIGH:
				w.gone[mac] = append(w.gone[mac], at)
			}
		})
		w.mu.Unlock()
	}
}

// each calls f for every message in a netlink datagram that has a MAC. A message is a struct
// nlmsghdr, a struct ndmsg and attributes; see rtnetlink(7).
func each(b []byte, f func(kind uint16, mac string)) {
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

func (w *watcher) times(mac string) []time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return append([]time.Time(nil), w.seen[mac]...)
}

// A remote endpoint causes four notifications: an FDB entry each for the VXLAN device and the
// bridge, and a neighbour entry for each of its two addresses. On removal, only the first two
// include the MAC.
const (
	entries  = 4
	removals = 2
)

// converged reports whether all entries of came were added and all entries of went removed, and
// when the last of them was.
func (w *watcher) converged(came, went []string) (last time.Time, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range []struct {
		macs []string
		at   map[string][]time.Time
		n    int
	}{{came, w.seen, entries}, {went, w.gone, removals}} {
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

// spread returns the milliseconds between two events: the MAC's last entry on its own node that
// precedes any remote entry, and its last entry on the other node. A node publishes an endpoint
// while it programs its own kernel, so the other node may be first. The time then counts from the
// first local entry, and can be negative.
func spread(on, at *watcher, mac string) (float64, error) {
	var near, far []time.Time
	for end := time.Now().Add(2 * time.Second); len(far) < entries ||
		len(near) == 0; time.Sleep(time.Millisecond) {
		if near, far = on.times(mac), at.times(mac); time.Now().After(end) {
			return 0, fmt.Errorf("saw %d of %d remote entries within 2 s, and %d local ones", len(far),
				entries, len(near))
		}
	}
	local := near[0]
	for _, t := range near {
		if t.Before(far[0]) {
			local = t
		}
	}
	return float64(far[entries-1].Sub(local).Microseconds()) / 1000, nil
}

// wait polls converged for at most d.
func (w *watcher) wait(
	ctx context.Context, d time.Duration, came, went []string,
) (time.Time, error) {
	for end := time.Now().Add(d); ; {
		if last, ok := w.converged(came, went); ok {
			return last, nil
		}
		if time.Now().After(end) {
			return time.Time{}, fmt.Errorf("entries of %d added and %d removed endpoints did not converge within %s", len(came), len(went), d)
		}
		if err := pause(ctx, time.After(5*time.Millisecond)); err != nil {
			return time.Time{}, err
		}
	}
}

// watchAll watches a network on all hosts, which must be participants. The returned function closes
// the watchers.
func (b *bench) watchAll(
	ctx context.Context, network string,
) (map[*lab.Host]*watcher, func(), error) {
	all := map[*lab.Host]*watcher{}
	closeAll := func() {
		for _, w := range all {
			w.close()
		}
	}
	for _, h := range b.c.Hosts() {
		w, err := watch(ctx, b.c, h, network)
		if err != nil {
			closeAll()
			return nil, nil, err
		}
		all[h] = w
	}
	return all, closeAll, nil
}

//go:build linux

package main

import (
	"context"
	"fmt"
	"net/netip"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// vipChecker tests from inside a workload whether a VIP has a backend. If it has none, connect
// fails before any packet is sent. This relies on socket-level load balancing, and therefore on
// Linux 6.1.
type vipChecker struct {
	fd int
	at unix.Sockaddr
}

func newVIPChecker(h *lab.Host, workload string, vip netip.Addr, port int) (vipChecker, error) {
	c := vipChecker{at: &unix.SockaddrInet4{Port: port, Addr: vip.As4()}}
	var err error
	c.fd, err = socketIn(h.Path("/run/netns/"+workload), unix.AF_INET,
		unix.SOCK_STREAM|unix.SOCK_NONBLOCK)
	return c, err
}

func (c vipChecker) close() { unix.Close(c.fd) }

// hasBackend makes one connection attempt, which takes a few microseconds.
func (c vipChecker) hasBackend() (bool, error) {
	err := ignoringEINTR(func() error { return unix.Connect(c.fd, c.at) })
	sent, ierr := unix.GetsockoptTCPInfo(c.fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if ierr != nil {
		return false, ierr
	}
	if sent.Segs_out == 0 {
		if err != unix.ECONNREFUSED {
			return false, fmt.Errorf("failed to connect to service: %w", err)
		}
		return false, nil
	}
	var unspec [unix.SizeofSockaddrInet4]byte // connecting to AF_UNSPEC aborts the attempt
	if _, _, errno := unix.Syscall(
		unix.SYS_CONNECT, uintptr(c.fd), uintptr(unsafe.Pointer(&unspec)), uintptr(len(unspec)),
	); errno != 0 {
		return false, fmt.Errorf("failed to disconnect: %w", errno)
	}
	return true, nil
}

// awaitBackend waits until hasBackend returns want for every checker, and returns the time at which
// it did.
func awaitBackend(all []vipChecker, want bool) (time.Time, error) {
	start := time.Now()
	for _, c := range all {
		for {
			got, err := c.hasBackend()
			if err != nil {
				return time.Time{}, err
			}
			if got == want {
				break
			}
			if time.Since(start) > timeoutSeconds*time.Second {
				return time.Time{}, fmt.Errorf("timed out after %s waiting for a backend change (has backend: %v)",
					time.Since(start), got)
			}
			time.Sleep(100 * time.Microsecond)
		}
	}
	return time.Now(), nil
}

// awaitVIPs waits until the IPv4 VIPs are programmed for a workload. It detects this by connecting
// to a port that the services do not have, which is then refused locally.
func awaitVIPs(ctx context.Context, h *lab.Host, workload string, vips ...netip.Addr) error {
	return cluster.Eventually(ctx, 30*time.Second, func(context.Context) error {
		for len(vips) > 0 {
			c, err := newVIPChecker(h, workload, vips[0], 1)
			if err != nil {
				return err
			}
			hasBackend, err := c.hasBackend()
			c.close()
			if err != nil {
				return err
			}
			if hasBackend {
				return fmt.Errorf("VIP %s is not yet programmed for %s", vips[0], workload)
			}
			vips = vips[1:]
		}
		return nil
	})
}

//go:build linux

package robustness

import (
	"errors"
	"fmt"
	"net/netip"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/robustness/model"
)

// portCycle hands out the ports of a range in turn. It is safe for concurrent use.
type portCycle struct {
	first, last uint32
	used        atomic.Uint32
}

func (c *portCycle) size() uint32 { return c.last - c.first + 1 }

// bind binds a socket to the next port that is free. addr may be invalid.
func (c *portCycle) bind(fd int, addr netip.Addr) error {
	for range c.size() {
		port := c.first + c.used.Add(1)%c.size()
		if err := bind(fd, addr, int(port)); !errors.Is(err, unix.EADDRINUSE) {
			return err
		}
	}
	return fmt.Errorf("all source ports from %d to %d are in use", c.first, c.last)
}

func bind(fd int, addr netip.Addr, port int) error {
	at := &unix.SockaddrInet4{Port: port}
	if addr.IsValid() {
		at.Addr = addr.As4()
	}
	return unix.Bind(fd, at)
}

// newSourcePorts returns the ports for the probes that cannot leave the choice to the kernel.
func newSourcePorts() *portCycle { return &portCycle{first: 32768, last: 60999} }

// forPath returns the ports for a path's probes, or nil if any port will do.
func (c *portCycle) forPath(p model.Path) *portCycle {
	// The kernel picks at random. A recent probe's port would continue that flow, which rightly
	// stays with a backend that is draining or leaving.
	if p.Route == model.VirtualIP && p.Port == model.UDP {
		return c
	}
	return nil
}

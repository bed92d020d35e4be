//go:build linux

package lab

import (
	"context"
	"fmt"
	"net"
	"runtime"
)

// PowerOff ends a host as a power failure would. Its processes, namespaces and kernel state are
// gone, and only /var/lib/heddle remains. The returned function boots it again, with the same
// addresses and without a daemon. The new Host replaces h, so do not call Hosts meanwhile.
//
// The host may be on the switch or behind a router, but may not be a router.
func (l *Lab) PowerOff(h *Host) (powerOn func(context.Context) (*Host, error), err error) {
	var nic *net.Interface
	if err := InNetNS(h.nsPath(), func() (err error) {
		nic, err = net.InterfaceByName("eth0")
		return err
	}); err != nil {
		return nil, fmt.Errorf("lab: failed to read the interface of %s: %w", h.Name(), err)
	}

	disk, err := h.unplugDisk()
	if err != nil {
		return nil, fmt.Errorf("lab: failed to keep the disk of %s: %w", h.Name(), err)
	}

	// The kernel removes namespaces late, and the host would answer until then.
	if err := h.ip("link del eth0\n"); err != nil {
		return nil, fmt.Errorf("lab: failed to disconnect %s: %w", h.Name(), err)
	}
	h.end()

	return func(ctx context.Context) (*Host, error) {
		next, err := l.boot(ctx, h, nic)
		if err == nil {
			err = next.plugDisk(disk)
		}
		if err != nil {
			return nil, fmt.Errorf("lab: failed to boot %s: %w", h.Name(), err)
		}
		return next, nil
	}, nil
}

func (l *Lab) boot(ctx context.Context, old *Host, nic *net.Interface) (*Host, error) {
	h, err := newHost(l, old.n, Config{})
	if err != nil {
		return nil, err
	}
	h.cfg, h.addr, h.families, h.router, h.heddle = old.cfg, old.addr, old.families, old.router, old.heddle
	h.clockWrapper = old.clockWrapper
	l.hosts[h.n-1] = h

	// The init process dies with the thread that starts it, so that thread outlives the lab.
	started := make(chan error)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		started <- h.start()
		<-l.ended
	}()
	if err := <-started; err != nil {
		return nil, err
	}
	if err := recordHosts(l.dir, l.hosts); err != nil {
		return nil, err
	}

	if err := l.plugIn(h, nic); err != nil {
		return nil, err
	}
	if err := h.waitUp(ctx); err != nil {
		return nil, err
	}
	const newBootID = `cat /proc/sys/kernel/random/uuid > /run/lab/boot_id && mount --bind /run/lab/boot_id /proc/sys/kernel/random/boot_id`
	return h, h.Run(ctx, "sh", "-c", newBootID)
}

// plugIn connects a new host to the switch or to its router, with an interface like nic.
func (l *Lab) plugIn(h *Host, nic *net.Interface) error {
	bridge := "br0"
	if h.BehindRouter() {
		bridge = "lan"
	}
	if err := l.upstreamOf(h, fmt.Sprintf("link add %[1]s mtu %[2]d type veth peer name eth0 address %[3]s mtu %[2]d netns %[4]s\nlink set %[1]s master %[5]s up\n",
		h.port(), nic.MTU, nic.HardwareAddr, h.nsPath(), bridge)); err != nil {
		return err
	}
	return h.configureNIC()
}

// InSwitch runs fn on a thread in the switch's network namespace, where it can see every frame.
func (l *Lab) InSwitch(fn func() error) error { return inNetNS(l.sw, fn) }

// Program returns what the host runs for a command line, for use in a shell command.
func (h *Host) Program(args ...string) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.program(args)[0]
}

//go:build linux

// Package lab simulates hosts on one machine. Each host is a set of namespaces (network, mount,
// PID, UTS and IPC) with its own init process, /run, /etc and /var/lib/heddle. A bridge in a
// separate network namespace acts as the underlay switch.
//
// The package requires root, if only in a user namespace, ip(8) and, for fault injection, nft(8).
// Without the privileges, New returns os.ErrPermission. Programs must call Main first,
// because a host's init process is the calling binary itself. When the creating process exits, the
// init processes exit too, which removes all namespaces, mounts and links. The next call of New
// removes any files left by a crash.
package lab

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// Config describes a lab. The zero value is one host.
type Config struct {
	Hosts int    // default 1, at most 200
	MTU   int    // of the underlay; default 1500
	IPv6  bool   // adds IPv6 to the underlay
	Bin   string // directory prepended to the hosts' PATH, if set
	// Env is added to the environment of every process in the hosts.
	Env []string
	// Dir is the parent of the lab's directory and should be on a real disk. It defaults to
	// $HEDDLE_LAB_DIR or /var/tmp/heddle-lab.
	Dir string
	// InMemory keeps /var/lib/heddle in a tmpfs, which does not survive PowerOff.
	InMemory bool
}

func (c *Config) setDefaults() error {
	if c.Hosts == 0 {
		c.Hosts = 1
	}
	if c.MTU == 0 {
		c.MTU = 1500
	}
	if c.Dir == "" {
		c.Dir = os.Getenv("HEDDLE_LAB_DIR")
	}
	if c.Dir == "" {
		c.Dir = "/var/tmp/heddle-lab"
	}
	switch {
	case c.Hosts < 0 || c.Hosts > 200:
		return fmt.Errorf("lab: Hosts is %d; use 1 to 200", c.Hosts)
	case c.MTU < 1280 || c.MTU > 65535:
		return fmt.Errorf("lab: MTU is %d; use 1280 to 65535", c.MTU)
	}
	if _, err := exec.LookPath("ip"); err != nil {
		return errors.New("lab: ip not found; apt-get install iproute2")
	}
	return nil
}

// Lab is a set of hosts and their switch. It is safe for concurrent use.
type Lab struct {
	dir   string
	lock  *os.File // held until Close
	hosts []*Host
	sw    *os.File      // the switch's network namespace
	close func()        // stops the goroutine that owns the hosts' parent thread
	ended chan struct{} // closed when that goroutine has exited
	names nameServer
	cpu   CPUMeter

	mu     sync.Mutex // guards faults
	faults faults
}

// New creates a lab and returns once all hosts are configured and ready. name becomes part of its
// directory's name.
func New(ctx context.Context, name string, cfg Config) (*Lab, error) {
	if err := cfg.setDefaults(); err != nil {
		return nil, err
	}
	dir, lock, err := claimDir(cfg.Dir, name)
	if err != nil {
		return nil, fmt.Errorf("lab: %w", err)
	}
	l := &Lab{dir: dir, lock: lock, ended: make(chan struct{}), close: func() {}}
	if err := l.build(ctx, cfg); err != nil {
		l.Close()
		return nil, fmt.Errorf("lab: %w", err)
	}
	return l, nil
}

func (l *Lab) build(ctx context.Context, cfg Config) error {
	var err error
	if l.sw, err = newNetNS(); err != nil {
		return fmt.Errorf("failed to create the switch's network namespace: %w", err)
	}
	for i := range cfg.Hosts {
		h, err := newHost(l, i+1, cfg)
		if err != nil {
			return err
		}
		l.hosts = append(l.hosts, h)
	}
	if err := l.startHosts(); err != nil {
		return err
	}
	if err := recordHosts(l.dir, l.hosts); err != nil {
		return err
	}
	for _, h := range l.hosts {
		if err := h.waitUp(ctx); err != nil {
			return err
		}
	}
	return l.wire(cfg)
}

// startHosts starts the init processes from one thread that lives as long as the lab, because the
// kernel sends the parent-death signal when the thread that created the child exits.
func (l *Lab) startHosts() error {
	stop := make(chan struct{})
	l.close = sync.OnceFunc(func() { close(stop) })
	started := make(chan error)
	go func() {
		defer close(l.ended)
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		var err error
		for _, h := range l.hosts {
			if err = h.start(); err != nil {
				break
			}
		}
		started <- err
		<-stop
		for _, h := range l.hosts {
			h.end()
		}
	}()
	return <-started
}

// Host returns host number i, counting from 1. Its name is "n" followed by i.
func (l *Lab) Host(i int) *Host { return l.hosts[i-1] }

// Hosts returns all hosts in order.
func (l *Lab) Hosts() []*Host { return l.hosts }

// Dir returns the lab's directory, which Close removes.
func (l *Lab) Dir() string { return l.dir }

// Close stops all hosts and removes their files. It returns an error if a process built with the
// race detector reported a data race. It may be called more than once.
func (l *Lab) Close() error {
	started := false
	for _, h := range l.hosts {
		started = started || h.cmd.Process != nil
	}
	l.close()
	if started {
		<-l.ended
	}
	l.names.close()
	if l.sw != nil {
		l.sw.Close()
	}
	err := errors.Join(l.dataRaces(), releaseDir(l.dir))
	l.lock.Close()
	return err
}

// addr4 and addr6 return the underlay addresses of host number i. Number 254 is the switch.
func addr4(i int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{192, 168, 77, byte(i)}), 24)
}

func addr6(i int) netip.Prefix {
	a := netip.MustParseAddr("fd77::").As16()
	a[15] = byte(i)
	return netip.PrefixFrom(netip.AddrFrom16(a), 64)
}

// wire creates the switch and connects each host to it with a veth.
func (l *Lab) wire(cfg Config) error {
	var b strings.Builder
	fmt.Fprintf(&b, "link set lo up\nlink add br0 address 02:77:00:00:00:fe type bridge forward_delay 0 mcast_snooping 0\n")
	fmt.Fprintf(&b, "addr add %s dev br0\nlink set br0 up\n", addr4(254))
	for _, h := range l.hosts {
		fmt.Fprintf(&b, "link add %s mtu %d type veth peer name eth0 mtu %d netns %s\n", h.port(),
			cfg.MTU, cfg.MTU, h.nsPath())
		fmt.Fprintf(&b, "link set %s master br0 up\n", h.port())
	}
	if err := ipBatch(l.sw, b.String()); err != nil {
		return fmt.Errorf("failed to create the switch: %w", err)
	}
	if err := inNetNS(l.sw, disableBridgeNetfilter); err != nil {
		return fmt.Errorf("failed to configure the switch: %w", err)
	}
	for _, h := range l.hosts {
		if err := h.configureNIC(); err != nil {
			return err
		}
	}
	return nil
}

// disableBridgeNetfilter stops the kernel from passing bridged frames to iptables, which a real
// switch does not do and which would slow all traffic. The files do not exist without br_netfilter.
func disableBridgeNetfilter() error {
	files, err := filepath.Glob("/proc/sys/net/bridge/bridge-nf-call-*")
	if err != nil {
		return err
	}
	for _, f := range files {
		if err := os.WriteFile(f, []byte("0"), 0); err != nil {
			return err
		}
	}
	return nil
}

// newNetNS creates a network namespace that exists while the returned file is open.
func newNetNS() (f *os.File, err error) {
	err = onOwnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}
		f, err = os.Open("/proc/thread-self/ns/net")
		return err
	})
	return f, err
}

// InNetNS runs fn on a thread that is in the network namespace at path.
func InNetNS(path string, fn func() error) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return inNetNS(f, fn)
}

func inNetNS(ns *os.File, fn func() error) error {
	return onOwnThread(func() error {
		if err := unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("failed to enter network namespace: %w", err)
		}
		return fn()
	})
}

// onOwnThread runs fn on a thread whose network namespace fn may change.
func onOwnThread(fn func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		home, err := os.Open("/proc/thread-self/ns/net")
		if err != nil {
			done <- err
			return
		}
		defer home.Close()
		err = fn()
		if unix.Setns(int(home.Fd()), unix.CLONE_NEWNET) == nil {
			runtime.UnlockOSThread() // otherwise the thread exits with the goroutine
		}
		done <- err
	}()
	return <-done
}

// ipBatch runs a batch of ip(8) commands in a network namespace.
func ipBatch(ns *os.File, lines string) error {
	return inNetNS(ns, func() error { return runWithStdin(lines, "ip", "-batch", "-") })
}

// runWithStdin runs a program outside the hosts with input as its standard input.
func runWithStdin(input, prog string, args ...string) error {
	cmd := exec.Command(prog, args...)
	cmd.Stdin = strings.NewReader(input)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", filepath.Base(prog), err, bytes.TrimSpace(out))
	}
	return nil
}

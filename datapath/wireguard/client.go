package wireguard

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

const (
	Keepalive = 5 * time.Second
	// idleTimeout is how long an unresponsive process may go without using any CPU time.
	idleTimeout = 3 * time.Second
	// busyTimeout is how long to wait for a process that is running, but may be starved of CPU.
	busyTimeout = time.Minute
)

// Client configures the WireGuard devices of one namespace. It is safe for concurrent use.
type Client struct {
	client  *wgctrl.Client
	command []string // the command line of heddle's userspace processes
	Idle    time.Duration
}

// Dial returns a client for the namespace ns.
func Dial(ns *os.File, command []string) (*Client, error) {
	t := &Client{command: command, Idle: idleTimeout}
	err := netns.Do(ns, func() (err error) {
		t.client, err = wgctrl.New()
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("failed to open WireGuard: %w", err)
	}
	return t, nil
}

func (t *Client) Close() {
	if t != nil {
		_ = t.client.Close()
	}
}

// Device reads a device. If it does not exist, the error wraps os.ErrNotExist.
func (t *Client) Device(name string) (*wgtypes.Device, error) {
	var d *wgtypes.Device
	err := t.Do(name, func() (err error) {
		d, err = t.client.Device(name)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("failed to read WireGuard device %s: %w", name, err)
	}
	return d, nil
}

func (t *Client) Configure(name string, c wgtypes.Config) error {
	if err := t.Do(name, func() error { return t.client.ConfigureDevice(name, c) }); err != nil {
		return fmt.Errorf("failed to configure WireGuard device %s: %w", name, err)
	}
	return nil
}

// Do runs fn, a request to the named device, with a timeout. A userspace process that hangs is
// killed so that it can be replaced. One that is only slow gets more time, because killing it would
// interrupt its traffic.
func (t *Client) Do(name string, fn func() error) error {
	done := make(chan error, 1)
	go func() { done <- fn() }()

	begin := time.Now()
	lastCPUTime := time.Duration(-1)
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(t.Idle):
		}

		waited := time.Since(begin).Round(time.Second)
		process, found := Find(name)
		if !found || !process.Ours(t.command, name) {
			return fmt.Errorf("no response within %v from %s", waited, process)
		}
		if cpuTime := process.CPUTime(); cpuTime != lastCPUTime && waited < busyTimeout {
			lastCPUTime = cpuTime
			continue
		}

		if err := process.Kill(); err != nil {
			return err
		}
		return fmt.Errorf("no response within %v from %s, which has been killed: %w", waited, process, <-done)
	}
}

// ParsePeer converts a device's peer. If it has settings that heddle never writes, Address is left
// zero so that the peer is rewritten.
func ParsePeer(ns datapath.NS, link string, p *wgtypes.Peer) datapath.WGPeer {
	peer := datapath.WGPeer{
		NS: ns, Link: link, Key: datapath.PublicKey(p.PublicKey),
		Keepalive: p.PersistentKeepaliveInterval != 0,
	}
	if p.Endpoint != nil {
		at := p.Endpoint.AddrPort()
		peer.Endpoint = netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
	}

	otherKeepalive := peer.Keepalive && p.PersistentKeepaliveInterval != Keepalive
	hasPresharedKey := p.PresharedKey != wgtypes.Key{}
	if !otherKeepalive && !hasPresharedKey {
		peer.Address, peer.Address6 = parseAllowedIPs(p.AllowedIPs)
	}
	return peer
}

// parseAllowedIPs returns a peer's only address, or its IPv4 and its IPv6 address. For any other
// list, it returns zero addresses.
func parseAllowedIPs(allowedIPs []net.IPNet) (first, second netip.Addr) {
	var addrs []netip.Addr
	for _, allowed := range allowedIPs {
		a, _ := netip.AddrFromSlice(allowed.IP)
		if ones, bits := allowed.Mask.Size(); ones != bits {
			return first, second
		}
		addrs = append(addrs, a.Unmap())
	}

	slices.SortFunc(addrs, netip.Addr.Compare)
	switch {
	case len(addrs) == 1:
		first = addrs[0]
	case len(addrs) == 2 && addrs[0].Is4() && addrs[1].Is6():
		first, second = addrs[0], addrs[1]
	}
	return first, second
}

// ParseDevice returns a device's configuration, without the endpoints of its peers.
func ParseDevice(
	ns datapath.NS, d *wgtypes.Device,
) (a datapath.WireGuardAttr, peers []datapath.WGPeer) {
	for i := range d.Peers {
		p := ParsePeer(ns, d.Name, &d.Peers[i])
		p.Endpoint = netip.AddrPort{}
		peers = append(peers, p)
	}

	return datapath.WireGuardAttr{
		Key: datapath.PrivateKey(d.PrivateKey), Port: uint16(d.ListenPort),
	}, peers
}

// IsPortTaken reports whether err means that a device's UDP port is in use.
func IsPortTaken(err error) bool {
	const portInUse = "errno=-98" // how wgctrl reports EADDRINUSE from a userspace device
	return errors.Is(err, unix.EADDRINUSE) || strings.Contains(err.Error(), portInUse)
}

package wireguard

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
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
	// in which the process of a device that gives no answer may do nothing at all
	wgIdle = 3 * time.Second
	// for the answer of one that does something: others may have the processors
	wgPatience = time.Minute
)

// Client speaks with the WireGuard devices of one namespace. It is safe for concurrent use.
type Client struct {
	client  *wgctrl.Client
	command []string // of the processes
	Idle    time.Duration
}

// Dial is for the namespace ns.
func Dial(ns *os.File, command []string) (*Client, error) {
	t := &Client{command: command, Idle: wgIdle}
	err := netns.Do(ns, func() (err error) {
		t.client, err = wgctrl.New()
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("open WireGuard: %w", err)
	}
	return t, nil
}

func (t *Client) Close() {
	if t != nil {
		_ = t.client.Close()
	}
}

// Device reads a device. The error of one that is not there wraps os.ErrNotExist.
func (t *Client) Device(name string) (*wgtypes.Device, error) {
	var d *wgtypes.Device
	err := t.Ask(name, func() (err error) {
		d, err = t.client.Device(name)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read WireGuard device %s: %w", name, err)
	}
	return d, nil
}

func (t *Client) Configure(name string, c wgtypes.Config) error {
	if err := t.Ask(name, func() error { return t.client.ConfigureDevice(name, c) }); err != nil {
		return fmt.Errorf("configure WireGuard device %s: %w", name, err)
	}
	return nil
}

// Ask does not wait for ever for a process that hangs: it is ended, so that another takes its
// place. One that is only slow is not: with it would go what it carries.
func (t *Client) Ask(name string, fn func() error) error {
	done := make(chan error, 1)
	go func() { done <- fn() }()
	begin, used := time.Now(), time.Duration(-1)
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(t.Idle):
		}
		waited := time.Since(begin).Round(time.Second)
		p, there := Find(name)
		if !there || !p.Ours(t.command, name) {
			return fmt.Errorf("no answer within %v from %s", waited, p)
		}
		if now := p.Used(); now != used && waited < wgPatience {
			used = now
			continue
		}
		if err := p.Kill(); err != nil {
			return err
		}
		return fmt.Errorf("no answer within %v from %s, which is ended now: %w", waited, p, <-done)
	}
}

// ParsePeer is a row of a device. What heddle does not write so makes its address nobody's, so that
// it is written again.
func ParsePeer(ns datapath.NS, link string, p *wgtypes.Peer) datapath.WGPeer {
	row := datapath.WGPeer{
		NS: ns, Link: link, Key: datapath.PublicKey(p.PublicKey),
		Keepalive: p.PersistentKeepaliveInterval != 0,
	}
	if p.Endpoint != nil {
		at := p.Endpoint.AddrPort()
		row.Endpoint = netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
	}
	strange := row.Keepalive && p.PersistentKeepaliveInterval != Keepalive ||
		p.PresharedKey != wgtypes.Key{}
	if len(p.AllowedIPs) == 1 && !strange {
		a, _ := netip.AddrFromSlice(p.AllowedIPs[0].IP)
		if ones, bits := p.AllowedIPs[0].Mask.Size(); ones == bits {
			row.Address = a
		}
	}
	return row
}

// ParseDevice is what a device has that somebody may have changed.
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

// IsPortTaken says whether a device was refused its UDP port.
func IsPortTaken(err error) bool {
	const portInUse = "errno=-98" // how wgctrl tells of such a process's EADDRINUSE
	return errors.Is(err, unix.EADDRINUSE) || strings.Contains(err.Error(), portInUse)
}

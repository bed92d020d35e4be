//go:build linux

// Package dhcp configures virtual machines with DHCP (RFC 2131), router advertisements (RFC 4861)
// and DHCPv6 (RFC 8415). It listens on each machine's tap. It stores no leases, because a tap has
// one endpoint, which keeps its addresses until it is detached.
package dhcp

import (
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/datapath"
)

// A guest renews often so that it picks up changes, but has a long lease so that it keeps its
// address while the daemon is down.
const (
	renewTime  = 5 * time.Minute
	rebindTime = 10 * time.Minute
	leaseTime  = 30 * 24 * time.Hour
)

// NICConfig is the configuration of one NIC of a virtual machine.
type NICConfig struct {
	Tap        string
	Hostname   string
	MAC        datapath.MAC // requests from other MACs are ignored
	GatewayMAC datapath.MAC
	MTU        int      // in bytes
	Search     []string // search domains; at least one
	V4, V6     Family
}

// Family is a NIC's IPv4 or IPv6 configuration. The zero value disables the family.
type Family struct {
	Address netip.Prefix
	Gateway netip.Addr // also the DNS server
	Default bool       // the default route goes through the gateway
}

// answer returns the reply to a frame from the guest, or nil.
func (c *NICConfig) answer(frame []byte) []byte {
	p, ok := parse(frame)
	if !ok || p.mac != c.MAC {
		return nil
	}

	servesIPv4 := p.from.Is4() && c.V4.Address.IsValid()
	servesIPv6 := !p.from.Is4() && c.V6.Address.IsValid()
	switch {
	case servesIPv4 && p.port == serverPort4:
		return c.answer4(p.body)
	case servesIPv6 && p.port == serverPort6:
		return c.answer6(p.from, p.body)
	case servesIPv6 && p.solicitsRouter:
		return c.advertisement()
	}
	return nil
}

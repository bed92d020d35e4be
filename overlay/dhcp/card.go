//go:build linux

// Package dhcp tells virtual machines their place in a network: by DHCP (RFC 2131), router
// advertisements (RFC 4861) and DHCPv6 (RFC 8415). It answers at each machine's tap, and
// keeps no leases: a tap has one endpoint, and that has its addresses until it is detached.
package dhcp

import (
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/datapath"
)

// A machine asks again soon, to hear of changes, and keeps what it has for long while no daemon
// answers.
const (
	renewTime  = 5 * time.Minute
	rebindTime = 10 * time.Minute
	leaseTime  = 30 * 24 * time.Hour
)

// Card is what one network card of a virtual machine is told.
type Card struct {
	Tap        string
	Hostname   string
	MAC        datapath.MAC // others get no answer
	GatewayMAC datapath.MAC
	MTU        int      // in bytes
	Search     []string // domains, at least one
	V4, V6     Family
}

// Family is what a card has of one version of IP. The zero value is nothing.
type Family struct {
	Address netip.Prefix
	Gateway netip.Addr // where names are asked for
	Default bool       // the default route goes through the gateway
}

// answer is the frame that answers one of the machine's, or nil.
func (c *Card) answer(frame []byte) []byte {
	p, ok := parse(frame)
	switch {
	case !ok || p.mac != c.MAC:
	case p.from.Is4():
		if c.V4.Address.IsValid() && p.port == serverPort4 {
			return c.answer4(p.body)
		}
	case !c.V6.Address.IsValid():
	case p.port == serverPort6:
		return c.answer6(p.from, p.body)
	case p.solicitsRouter:
		return c.advertisement()
	}
	return nil
}

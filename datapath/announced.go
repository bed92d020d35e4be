package datapath

import (
	"net/netip"
	"time"
)

// Announced is an address that a machine on a bridge has claimed by ARP or neighbour discovery.
type Announced struct {
	IP  netip.Addr
	MAC MAC
	// Unsolicited is set for a gratuitous ARP or an unsolicited neighbour advertisement, which a
	// machine sends when it takes over an address.
	Unsolicited bool
	// Arrived is when the kernel received the frame, however late it was read.
	Arrived time.Time
}

// ListenPoint is a bridge on which to watch for the owners of Addrs.
type ListenPoint struct {
	NS   NS
	Link string // a bridge
	// MAC is the bridge's MAC address. Requests are sent from it, and from the address in From of
	// the matching family.
	MAC   MAC
	From  []netip.Addr
	Addrs []netip.Addr
}

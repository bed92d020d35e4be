package datapath

import "net/netip"

// Guests are the virtual machines for which a network's namespace translates virtual IPs. The
// namespace routes their requests to backends without changing the source address, and diverts the
// replies from its bridge into its IP stack, where connection tracking restores the virtual IP.
type Guests struct {
	Addrs      List[netip.Addr]
	GatewayMAC MAC // of the bridge
}

// GuestMark is the mark of the packets that guests send to virtual IPs, while the network's
// namespace routes them.
const GuestMark = 0xffff

// Forwards reports whether the namespace routes packets and tracks connections.
func (n Namespace) Forwards() bool { return n.Uplink != "" || !n.Guests.Addrs.IsEmpty() }

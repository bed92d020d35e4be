package datapath

import (
	"encoding/hex"
	"net/netip"
	"strings"
)

// Gateway holds the rules by which a network's namespace serves as the gateway and DNS server of its
// workloads.
type Gateway struct {
	NS    NS
	Owner Owner

	// Uplink is the link through which packets are forwarded and masqueraded out of the namespace.
	// Without one, only the traffic of Guests is forwarded.
	Uplink string

	// Isolated restricts forwarding to packets that enter or leave through the uplink, so that
	// workloads cannot reach each other through their gateway.
	Isolated bool

	// DNSAddrs lists the addresses on which the namespace serves DNS. Queries are rate-limited per
	// workload, and bypass the connection tracking that an uplink enables.
	DNSAddrs List[netip.Addr]

	// Transit lists the subnets of the nodes' own addresses. Echoes within one are probes of the data path.
	// They bypass connection tracking, so that they pass a full table as established connections do.
	Transit List[netip.Prefix]

	Guests Guests
}

func (g Gateway) At() LinkKey   { return LinkKey{NS: g.NS} }
func (g Gateway) For() Owner    { return g.Owner }
func (Gateway) Kind() TableKind { return TableKind{"gateway rules", "namespace", BeforeLinks} }

// Forwards reports whether the gateway routes packets and tracks connections. Its namespace then
// needs [Namespace.Forwards].
func (g Gateway) Forwards() bool { return g.Uplink != "" || !g.Guests.Addrs.IsEmpty() }

// Guests are the virtual machines for which a network's namespace translates virtual IPs. The
// namespace routes their requests to backends without changing the source address, and diverts the
// replies from its bridge into its IP stack, where connection tracking restores the virtual IP.
type Guests struct {
	Addrs      List[GuestAddr]
	GatewayMAC MAC // of the bridge
}

// Add adds a virtual machine.
func (g *Guests) Add(mac MAC, ips ...netip.Addr) {
	for _, ip := range ips {
		g.Addrs = g.Addrs.With(GuestAddr{IP: ip, MAC: mac})
	}
}

// GuestAddr is an address of a virtual machine, with the MAC of its interface.
type GuestAddr struct {
	IP  netip.Addr
	MAC MAC
}

func (a GuestAddr) String() string { return a.IP.String() + "=" + hex.EncodeToString(a.MAC[:]) }

// mustParseGuestAddr is the inverse of GuestAddr.String.
func mustParseGuestAddr(s string) GuestAddr {
	ip, digits, _ := strings.Cut(s, "=")
	mac, err := hex.DecodeString(digits)
	if err != nil {
		panic(err)
	}
	return GuestAddr{IP: netip.MustParseAddr(ip), MAC: MAC(mac)}
}

// GuestMark is the mark of the packets that guests send to virtual IPs, while the network's
// namespace routes them.
const GuestMark = 0xffff

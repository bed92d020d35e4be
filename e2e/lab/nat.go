//go:build linux

package lab

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// NATKind is the behaviour of a masquerading router.
type NATKind string

const (
	HomeNAT       NATKind = "home"       // keeps source ports, and drops unsolicited packets
	UnfilteredNAT NATKind = "unfiltered" // like HomeNAT, but tracks unsolicited packets to itself
	SymmetricNAT  NATKind = "symmetric"  // uses a random source port for each destination
	NoUDPNAT      NATKind = "no-udp"     // like HomeNAT, but forwards no UDP except to the lab's DNS server
)

// heddlePorts are the default ports that nodes use with each other.
var heddlePorts = []int{4789, 5377, 5378, 5379, 5381}

// translation is the configuration of a site's router. Each change rewrites its nftables table.
type translation struct {
	kind    NATKind // "" in a cloud
	hairpin bool
	// Both maps are by private address.
	forwards map[netip.Addr][]int
	public   map[netip.Addr]netip.Addr
}

// Instance is a host in a cloud.
type Instance struct {
	*Host
	Private netip.Addr // in 10.0.0.0/24
	// Public is in 203.0.113.0/24, which only clouds reach, or in the switch's subnet.
	Public netip.Addr
}

var cloudSubnet = netip.MustParsePrefix("203.0.113.0/24")

// NAT moves hosts from the switch to a private IPv4 network behind router, which masquerades them
// with its own address. In every such network, the hosts have the addresses 172.30.1.10,
// 172.30.1.11 and so on. Call it before Route.
//
// Cut and Join on the router take the site's Internet line down and up, and SetAddr changes its
// public address.
func (l *Lab) NAT(kind NATKind, router *Host, hosts ...*Host) error {
	var addrs []netip.Addr
	for i := range hosts {
		addrs = append(addrs, netip.AddrFrom4([4]byte{172, 30, 1, byte(10 + i)}))
	}
	if err := l.moveBehind(router, hosts, addrs); err != nil {
		return err
	}
	return l.SetNAT(kind, router)
}

// Cloud moves hosts from the switch to a private IPv4 network behind router, which translates
// between each host's private and public address (1:1 NAT).
func (l *Lab) Cloud(router *Host, instances ...Instance) error {
	var hosts []*Host
	var addrs []netip.Addr
	public := map[netip.Addr]netip.Addr{}
	lines := fmt.Sprintf("route add %s dev eth0\n", cloudSubnet)
	for _, i := range instances {
		hosts, addrs = append(hosts, i.Host), append(addrs, i.Private)
		public[i.Private] = i.Public
		lines += fmt.Sprintf("addr add %s/32 dev eth0\n", i.Public)
	}

	if err := l.moveBehind(router, hosts, addrs); err != nil {
		return err
	}
	if err := router.ip(lines); err != nil {
		return err
	}
	return router.translate(func(t *translation) { t.public = public })
}

// moveBehind connects hosts to a new bridge in router, with the given addresses of one /24 subnet.
func (l *Lab) moveBehind(router *Host, hosts []*Host, addrs []netip.Addr) error {
	gateway := gatewayOf(addrs[0])
	links := fmt.Sprintf("link add lan type bridge forward_delay 0\naddr add %s/24 dev lan\nlink set lan up\n", gateway)
	for _, h := range hosts {
		if err := ipBatch(l.sw, fmt.Sprintf("link set %s netns %s\n", h.port(), router.nsPath())); err != nil {
			return err
		}
		links += fmt.Sprintf("link set %s master lan up\n", h.port())
	}
	if err := router.ip(links); err != nil {
		return err
	}

	err := InNetNS(router.nsPath(), func() error {
		if err := disableBridgeNetfilter(); err != nil {
			return err
		}
		return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0)
	})
	if err != nil {
		return fmt.Errorf("lab: failed to enable forwarding on %s: %w", router.Name(), err)
	}
	router.mu.Lock()
	router.nat = &translation{forwards: map[netip.Addr][]int{}}
	router.mu.Unlock()

	for i, h := range hosts {
		h.mu.Lock()
		h.addr, h.router, h.families = netip.PrefixFrom(addrs[i], 24), router, IPv4Only
		h.mu.Unlock()
		if err := h.configureNIC(); err != nil {
			return err
		}
	}
	return nil
}

// SetNAT changes the behaviour of a router that NAT has configured. Existing mappings remain.
// SetAddr changes the router's public address, which removes them.
func (l *Lab) SetNAT(kind NATKind, router *Host) error {
	if !slices.Contains([]NATKind{HomeNAT, UnfilteredNAT, SymmetricNAT, NoUDPNAT}, kind) {
		return fmt.Errorf("lab: unknown kind of NAT %q", kind)
	}
	return router.translate(func(t *translation) { t.kind = kind })
}

// Forward makes the router of a host behind NAT forward TCP and UDP ports to it, instead of those
// of an earlier call. Without a list, it forwards all ports that nodes use with each other.
func (l *Lab) Forward(h *Host, ports ...int) error {
	router, private := h.site()
	if router == nil {
		return fmt.Errorf("lab: %s is not behind a router; call NAT first", h.Name())
	}
	if len(ports) == 0 {
		ports = heddlePorts
	}
	return router.translate(func(t *translation) { t.forwards[private] = ports })
}

// SetHairpin sets whether the hosts behind a router reach each other at their public addresses. At
// first they do not.
func (l *Lab) SetHairpin(router *Host, on bool) error {
	return router.translate(func(t *translation) { t.hairpin = on })
}

// SetPublicAddr changes the result of PublicAddr: the address of a host on the switch, of a host's
// NAT router, or the public one of a cloud instance.
func (l *Lab) SetPublicAddr(h *Host, a netip.Addr) error {
	router, private := h.site()
	if router == nil {
		return h.setAddr(a)
	}
	old := h.PublicAddr()
	if old == router.Addr() {
		return router.setAddr(a)
	}

	if err := router.ip(fmt.Sprintf("addr del %s/32 dev eth0\naddr add %s/32 dev eth0\n", old, a)); err != nil {
		return err
	}
	if err := router.translate(func(t *translation) { t.public[private] = a }); err != nil {
		return err
	}
	return router.ForgetMappings()
}

// PublicAddr returns the IPv4 address from which hosts in other sites see h.
func (h *Host) PublicAddr() netip.Addr {
	router, private := h.site()
	if router == nil {
		return private
	}

	router.mu.Lock()
	defer router.mu.Unlock()
	if public, ok := router.nat.public[private]; ok {
		return public
	}
	return router.addr.Addr()
}

// site returns the host's router, or nil, and its own address.
func (h *Host) site() (router *Host, addr netip.Addr) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.router, h.addr.Addr()
}

// BehindRouter reports whether NAT or Cloud has moved the host to a private network.
func (h *Host) BehindRouter() bool { return h.SharesCloud(h) }

// SharesCloud reports whether two hosts are behind the same router.
func (h *Host) SharesCloud(other *Host) bool {
	mine, _ := h.site()
	theirs, _ := other.site()
	return mine != nil && mine == theirs
}

// translate changes the configuration of a router.
func (h *Host) translate(change func(*translation)) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.nat == nil {
		return fmt.Errorf("lab: %s is not a router; call NAT or Cloud first", h.Name())
	}

	change(h.nat)
	rules := h.nat.rules(h.addr.Addr())
	if err := InNetNS(h.nsPath(), func() error { return runWithStdin(rules, "nft", "-f", "-") }); err != nil {
		return fmt.Errorf("lab: failed to configure NAT on %s: %w", h.Name(), err)
	}
	return nil
}

// rules returns the nft script that replaces the table of a router with the address own.
func (t *translation) rules(own netip.Addr) string {
	var b strings.Builder
	b.WriteString(`add table ip wan
delete table ip wan
table ip wan {
	chain in { type nat hook prerouting priority -100; }
	chain out { type nat hook postrouting priority 100; }
	chain input { type filter hook input priority 0; }
	chain forward { type filter hook forward priority 0; }
}
`)
	add := func(format string, args ...any) { fmt.Fprintf(&b, "add rule ip wan "+format+"\n", args...) }

	inbound, outbound := "iifname eth0", "oifname eth0"
	if t.hairpin {
		inbound, outbound = "", ""
	}
	for private, public := range t.public {
		add("in %s ip daddr %s dnat to %s", inbound, public, private)
		add("out %s ip saddr %s snat to %s", outbound, private, public)
		add("input ip daddr %s drop", public)
	}
	if t.kind == "" {
		return b.String()
	}

	for private, ports := range t.forwards {
		for _, port := range ports {
			add("in %s ip daddr %s meta l4proto { tcp, udp } th dport %d dnat to %s", inbound, own, port, private)
		}
	}
	add("out iifname lan oifname lan snat to %s", own)
	if t.kind == SymmetricNAT {
		add("out oifname eth0 masquerade fully-random")
	} else {
		add("out oifname eth0 masquerade")
	}

	if t.kind != UnfilteredNAT {
		add("input iifname eth0 ct state new drop")
	}
	if t.kind == NoUDPNAT {
		add("forward ip saddr != %[1]s ip daddr != %[1]s meta l4proto udp drop", addr4(254).Addr())
	}
	add("forward ct status dnat accept")
	add("forward iifname eth0 ct state new drop")
	return b.String()
}

// ForgetMappings empties a router's conntrack table, as a reboot or a long silence does. After an address
// change, forwarded connections would otherwise keep using a public address that the router has lost.
func (h *Host) ForgetMappings() error {
	const deleteEntries = unix.NFNL_SUBSYS_CTNETLINK<<8 | 2 // IPCTNL_MSG_CT_DELETE
	request := make([]byte, unix.NLMSG_HDRLEN+4)            // with an nfgenmsg for all families
	binary.NativeEndian.PutUint32(request, uint32(len(request)))
	binary.NativeEndian.PutUint16(request[4:], deleteEntries)
	binary.NativeEndian.PutUint16(request[6:], unix.NLM_F_REQUEST|unix.NLM_F_ACK)

	return InNetNS(h.nsPath(), func() error {
		fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_NETFILTER)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		if _, err := unix.Write(fd, request); err != nil {
			return err
		}

		reply := make([]byte, 256)
		if _, err := unix.Read(fd, reply); err != nil {
			return err
		}
		if code := int32(binary.NativeEndian.Uint32(reply[unix.NLMSG_HDRLEN:])); code != 0 {
			return fmt.Errorf("lab: failed to flush conntrack on %s: %w", h.Name(), unix.Errno(-code))
		}
		return nil
	})
}

//go:build linux

package lab

import (
	"fmt"
	"net/netip"
	"os"
)

// NATKind is the behaviour of a masquerading router.
type NATKind string

const (
	HomeNAT       NATKind = "home"       // keeps source ports, and drops unsolicited packets
	UnfilteredNAT NATKind = "unfiltered" // like HomeNAT, but tracks unsolicited packets to itself
	SymmetricNAT  NATKind = "symmetric"  // uses a random source port for each destination
	NoUDPNAT      NATKind = "no-udp"     // like HomeNAT, but forwards no UDP
)

// NAT moves hosts from the switch to a private network behind router, which masquerades them with
// its own address. In every such network, the hosts have the addresses 172.30.1.10, 172.30.1.11 and
// so on. Call it before Route.
func (l *Lab) NAT(kind NATKind, router *Host, hosts ...*Host) error {
	const gateway = "172.30.1.254"
	links := "link add lan type bridge forward_delay 0\naddr add " + gateway + "/24 dev lan\nlink set lan up\n"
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
	if err := l.SetNAT(kind, router); err != nil {
		return err
	}
	for i, h := range hosts {
		at := netip.PrefixFrom(netip.AddrFrom4([4]byte{172, 30, 1, byte(10 + i)}), 24)
		if err := h.ip(fmt.Sprintf("addr flush dev eth0 scope global\naddr add %s dev eth0\nroute replace default via %s\n", at, gateway)); err != nil {
			return err
		}
		h.mu.Lock()
		h.addr, h.router = at, router
		h.mu.Unlock()
	}
	return nil
}

// SetNAT changes the behaviour of a router that NAT has configured. Existing mappings remain.
// SetAddr changes the router's public address, which removes them.
func (l *Lab) SetNAT(kind NATKind, router *Host) error {
	const unsolicited = "iifname eth0 ct state new drop;"
	flags, input, udp := "", unsolicited, ""
	switch kind {
	case HomeNAT:
	case UnfilteredNAT:
		input = ""
	case SymmetricNAT:
		flags = "fully-random"
	case NoUDPNAT:
		udp = "meta l4proto udp drop;"
	default:
		return fmt.Errorf("lab: unknown kind of NAT %q", kind)
	}
	rules := fmt.Sprintf(`add table ip wan
delete table ip wan
table ip wan {
	chain out { type nat hook postrouting priority 100; oifname eth0 masquerade %s; }
	chain input { type filter hook input priority 0; %s }
	chain forward { type filter hook forward priority 0; %s %s }
}
`, flags, input, udp, unsolicited)
	if err := InNetNS(router.nsPath(), func() error { return runWithStdin(rules, "nft", "-f", "-") }); err != nil {
		return fmt.Errorf("lab: failed to configure NAT on %s: %w", router.Name(), err)
	}
	return nil
}

// BehindRouter reports whether NAT or Cloud has moved the host to a private network.
func (h *Host) BehindRouter() bool { return h.SharesCloud(h) }

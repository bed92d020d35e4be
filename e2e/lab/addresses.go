//go:build linux

package lab

import (
	"fmt"
	"net/netip"
	"os"
)

// Families are the address families of a host's underlay interface.
type Families string

const (
	IPv4Only  Families = "ipv4"
	IPv6Only  Families = "ipv6"
	DualStack Families = "dual-stack"
)

// SetFamilies gives a host on the switch its Addr, its Addr6 or both, whatever Config.IPv6 says.
// Call it before Route.
func (l *Lab) SetFamilies(h *Host, f Families) error {
	if h.BehindRouter() {
		return fmt.Errorf("lab: %s is behind a router, which has only IPv4", h.Name())
	}
	if err := ipBatch(l.sw, fmt.Sprintf("addr replace %s dev br0 nodad\n", addr6(254))); err != nil {
		return err
	}

	resolver := addr4(254).Addr()
	if f == IPv6Only {
		resolver = addr6(254).Addr()
	}
	h.mu.Lock()
	h.families, h.cfg.Resolver = f, resolver
	h.mu.Unlock()
	if err := os.WriteFile(h.Path("/etc/resolv.conf"), []byte(resolvConf(resolver)), 0o644); err != nil {
		return err
	}
	return h.configureNIC()
}

func resolvConf(resolver netip.Addr) string { return "nameserver " + resolver.String() + "\n" }

// configureNIC replaces the addresses and the default route of the host's underlay interface.
func (h *Host) configureNIC() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	lines := "link set lo up\naddr flush dev eth0 scope global\nlink set eth0 up\n"
	if h.families == IPv6Only {
		lines += fmt.Sprintf("addr add %s dev eth0 nodad\nroute replace ::/0 via %s\n", addr6(h.n), addr6(254).Addr())
	} else {
		lines += fmt.Sprintf("addr add %s dev eth0\nroute replace default via %s\n", h.addr, gatewayOf(h.addr.Addr()))
	}
	if h.families == DualStack {
		lines += fmt.Sprintf("addr add %s dev eth0 nodad\n", addr6(h.n))
	}

	if err := h.ip(lines); err != nil {
		return fmt.Errorf("failed to configure the network of %s: %w", h.Name(), err)
	}
	return nil
}

// gatewayOf returns the router in the /24 subnet of an address.
func gatewayOf(a netip.Addr) netip.Addr {
	gateway := a.As4()
	gateway[3] = 254
	return netip.AddrFrom4(gateway)
}

// SetAddr replaces the host's underlay address by another of the switch's subnet,
// 192.168.77.0/24. A router loses its mappings, and its port forwards move to the new address.
func (l *Lab) SetAddr(h *Host, a netip.Addr) error { return h.setAddr(a) }

func (h *Host) setAddr(a netip.Addr) error {
	h.mu.Lock()
	to := netip.PrefixFrom(a, h.addr.Bits())
	err := h.ip(fmt.Sprintf("addr del %s dev eth0\naddr add %s dev eth0\nroute replace default via %s\n", h.addr, to, addr4(254).Addr()))
	if err == nil {
		h.addr = to
	}
	isRouter := h.nat != nil
	h.mu.Unlock()
	if err != nil {
		return fmt.Errorf("lab: failed to change the address of %s: %w", h.Name(), err)
	}
	if !isRouter {
		return nil
	}

	if err := h.translate(func(*translation) {}); err != nil {
		return err
	}
	return h.ForgetMappings()
}

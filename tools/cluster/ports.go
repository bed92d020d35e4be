package main

import (
	"fmt"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// ports are a node's. Only the cluster decides on the one for VXLAN.
type ports struct{ control, gossip, wireGuard, vxlan uint16 }

var defaultPorts = ports{control: 5377, gossip: 5378, wireGuard: 5379, vxlan: 4789}

func (p ports) of(proto string) []uint16 {
	all := []uint16{p.control, p.gossip}
	if proto == "udp" {
		all = []uint16{p.vxlan, p.gossip, p.wireGuard, p.wireGuard + 2}
	}
	slices.Sort(all)
	return all
}

// port is as probe.sh takes it.
type port struct {
	number uint16
	proto  string
}

func (p port) String() string { return fmt.Sprintf("%d/%s", p.number, p.proto) }

// probedPorts returns the ports of a host that a join tests and a probe can judge. A UDP port shows
// that it is reachable only while nothing listens on it.
func (p plan) probedPorts(h host) []port {
	own := p.portsOf(h)
	all := []port{{own.control, "tcp"}, {own.gossip, "tcp"}, {own.vxlan, "udp"}, {own.gossip, "udp"}}
	return filter(all, func(port port) bool {
		isBound := h.Member || slices.ContainsFunc(h.listeners, func(l listener) bool { return l.port == port })
		return port.proto == "tcp" || !isBound
	})
}

// parsePorts takes the settings of heddle.toml, and what a member's daemon reports.
func parsePorts(settings url.Values, inUse []portStatus) ports {
	p := defaultPorts
	for key, port := range map[string]*uint16{"control-port": &p.control, "gossip-port": &p.gossip, "wireguard-port": &p.wireGuard} {
		if n, err := strconv.ParseUint(settings.Get(key), 10, 16); err == nil {
			*port = uint16(n)
		}
	}

	uses := map[string]*uint16{"control": &p.control, "gossip": &p.gossip, "data path (VXLAN)": &p.vxlan}
	for _, s := range inUse {
		if port := uses[s.Use]; port != nil {
			*port = s.Port
		}
	}
	return p
}

// listener is a socket on a host.
type listener struct {
	port    port
	addr    netip.Addr // invalid or unspecified for all addresses
	process string     // empty for the kernel's
}

// listenerPattern matches a line of `ss -Hlntup`.
var listenerPattern = regexp.MustCompile(`^(tcp|udp)(?:\s+\S+){3}\s+\[?([^\s%\]]+)\S*:(\d+)\s+\S+\s*(?:users:\(\("([^"]*)")?`)

func parseListeners(lines []string) (all []listener) {
	for _, line := range lines {
		if m := listenerPattern.FindStringSubmatch(line); m != nil {
			addr, _ := netip.ParseAddr(m[2])
			number, _ := strconv.ParseUint(m[3], 10, 16)
			all = append(all, listener{port{uint16(number), m[1]}, addr.Unmap(), m[4]})
		}
	}
	return all
}

// checkListeners finds the ports that init or join could not open. The kernel may share a port of its
// own, so that is only in doubt.
func (p *plan) checkListeners(h host) {
	needed := p.portsOf(h)
	for _, l := range h.listeners {
		needsAllAddresses := l.port.proto == "tcp" || l.port.number == needed.gossip
		overlaps := needsAllAddresses || !l.addr.IsValid() || l.addr.IsUnspecified() || l.addr == p.addresses[h.target]
		if !overlaps || !slices.Contains(needed.of(l.port.proto), l.port.number) || strings.HasPrefix(l.process, "heddle") {
			continue
		}

		if l.process == "" {
			p.warn("%s: port %s is in use by the kernel, as for Swarm's VXLAN or a WireGuard device, and heddle may be unable to share it", h.target, l.port)
		} else {
			p.refuse("%s: port %s is in use by %s; stop that process, or change heddle's ports as in docs/configuration.md", h.target, l.port, l.process)
		}
	}
}

// portsOf returns the ports that a host has, or will have, in this cluster.
func (p plan) portsOf(h host) ports {
	own := h.ports
	if p.seed.Member {
		own.vxlan = p.seed.ports.vxlan
	}
	return own
}

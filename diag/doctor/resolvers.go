//go:build linux

package doctor

import (
	"fmt"
	"net/netip"
	"strings"
	"syscall"

	"github.com/heddle-net/heddle/overlay"
)

// Resolver is one of the host's upstream resolvers. Err is "" if it works.
type Resolver struct {
	Addr netip.Addr
	Err  string
}

// resolvedStub is where systemd-resolved listens (systemd-resolved.service(8)).
var resolvedStub = netip.AddrFrom4([4]byte{127, 0, 0, 53})

// upstreamResolvers checks the DNS servers to which heddle forwards queries for external names.
func upstreamResolvers(h Host) (out findings) {
	const name = "name servers"
	var working []string
	var failing []Resolver
	for _, r := range h.Resolvers {
		if r.Err == "" {
			working = append(working, r.Addr.String())
		} else {
			failing = append(failing, r)
		}
	}

	for _, r := range failing {
		switch {
		case len(working) == 0 && strings.Contains(r.Err, syscall.ENETUNREACH.Error()):
			out.add(name, overlay.Warning, DefaultRouteCommand(r.Addr),
				"this host has no route to DNS server %s in /etc/resolv.conf: workloads cannot resolve external names", r.Addr)
		case len(working) > 0:
			pattern := strings.ReplaceAll(r.Addr.String(), ".", `\.`)
			out.add(name, overlay.Warning, fmt.Sprintf(`sed -i '/nameserver.*%s\b/d' /etc/resolv.conf`, pattern),
				"DNS server %s in /etc/resolv.conf is not working (%s): workloads resolve external names slowly",
				r.Addr, r.Err)
		case r.Addr == resolvedStub:
			out.add(name, overlay.Warning, "systemctl restart systemd-resolved",
				"systemd-resolved is not responding (%s): workloads cannot resolve external names", r.Err)
		default:
			out.add(name, overlay.Warning, "echo nameserver ADDRESS > /etc/resolv.conf   # with a working DNS server",
				"DNS server %s in /etc/resolv.conf is not working (%s): workloads cannot resolve external names",
				r.Addr, r.Err)
		}
	}

	if len(working) == 0 {
		return out.orGood(name, "the host has no DNS servers, so workloads can resolve only heddle's names")
	}
	return out.orGood(name, "responding: %s", overlay.Several(working))
}

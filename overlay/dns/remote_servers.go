package dns

import (
	"net/netip"
	"os"
)

// resolvedStub is where systemd-resolved listens, and resolvedConf lists the servers behind it.
var resolvedStub = netip.AddrFrom4([4]byte{127, 0, 0, 53})

const resolvedConf = "/run/systemd/resolve/resolv.conf"

// Remote returns the host's resolvers for use from another network namespace. As in Docker and Podman,
// systemd-resolved is replaced with its own servers.
func (s *Servers) Remote() (addrs []netip.Addr) {
	servers := s.usable()
	if len(servers) == 1 && servers[0].Addr() == resolvedStub {
		text, _ := os.ReadFile(resolvedConf) // without it, there are none
		servers = parseResolvConf(string(text), s.port, "").servers
	}

	for _, server := range servers {
		if !server.Addr().IsLoopback() {
			addrs = append(addrs, server.Addr())
		}
	}
	return addrs
}

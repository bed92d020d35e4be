//go:build linux

package resolver

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/sockdiag"
)

// dockerPorts finds the ports on which Docker's resolver really listens in one container. Port 53 leads
// there only through Docker's DNAT rules, which the container may flush. It is safe for concurrent use.
type dockerPorts struct {
	mu       sync.Mutex
	own      map[string]uint16 // of heddle's sockets on the same address, by network
	lastUDP  netip.AddrPort
	isPort53 bool
}

// usePort53 makes queries pass the container's own rules for that port, such as a redirect to Tor. Without
// tproxy, heddle's DNAT has preceded those. p may be nil.
func (p *dockerPorts) usePort53(use bool) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isPort53 = use
}

// exclude records one of heddle's own sockets. p may be nil.
func (p *dockerPorts) exclude(network string, port uint16) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.own[network] = port
}

// find returns the resolver's address for "udp" or "tcp". It must run in the container's namespace.
func (p *dockerPorts) find(network string) netip.AddrPort {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.isPort53 {
		return dockerResolver
	}
	if network == "tcp" {
		return findDockerSocket(network, p.own[network])
	}
	// Listing UDP sockets scans those of the whole host. The port changes only if dockerd restarts.
	if p.lastUDP.Port() <= dnsPort || !isBound(p.lastUDP) {
		p.lastUDP = findDockerSocket("udp", p.own[network])
	}
	return p.lastUDP
}

// findDockerSocket returns the only other socket on Docker's address. In doubt, it returns port 53.
func findDockerSocket(proto string, own uint16) netip.AddrPort {
	sockets, err := sockdiag.Listeners(proto, dnsPort+1, 65535)
	sockets = slices.DeleteFunc(sockets, func(s datapath.Listener) bool {
		return s.Addr() != dockerResolver.Addr() || s.Port() == own
	})
	if err != nil || len(sockets) != 1 {
		return dockerResolver
	}
	return sockets[0].AddrPort
}

func isBound(udp netip.AddrPort) bool {
	conn, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(udp))
	if err == nil {
		conn.Close()
	}
	return errors.Is(err, unix.EADDRINUSE)
}

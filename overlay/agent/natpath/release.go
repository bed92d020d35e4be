//go:build linux

package natpath

import (
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/datapath"
)

// release closes the links of peers that need no path any more. The caller must hold mu.
func (p *Paths) release(peers []*peer) {
	direct := map[netip.Addr][2]netip.AddrPort{} // by inner address
	for _, remote := range peers {
		remote.close()
		direct[remote.innerAddr] = [2]netip.AddrPort{p.knownAddr(remote.id, 0), p.knownAddr(remote.id, 1)}
	}
	if len(direct) > 0 && !p.closed {
		p.tasks.Go(func() { p.leaveLoopback(direct) })
	}
}

// leaveLoopback keeps WireGuard from staying at the closed sockets of released peers. The reconciler
// sets their direct endpoints only once, and a relayed packet that WireGuard reads after that makes it
// roam back.
func (p *Paths) leaveLoopback(direct map[netip.Addr][2]netip.AddrPort) {
	// Counting the checks, rather than the time, also covers a host that stalls.
	for range settleTime / settleInterval {
		select {
		case <-p.done:
			return
		case <-time.After(settleInterval):
		}

		for device := range p.cfg.Ports {
			// A failure usually means that the devices are gone, too.
			_ = p.cfg.SetEndpoints(device, func(current datapath.WGPeer) netip.AddrPort {
				if !current.Endpoint.Addr().IsLoopback() || p.hasPath(current.Address) {
					return netip.AddrPort{}
				}
				return direct[current.Address][device]
			})
		}
	}
}

// hasPath reports whether the peer with an inner address has links.
func (p *Paths) hasPath(inner netip.Addr) bool {
	for _, remote := range *p.peers.Load() {
		if remote.innerAddr == inner {
			return true
		}
	}
	return false
}

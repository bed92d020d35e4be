package paths

import (
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// ProbeDataPaths has the paths to a peer's workloads probed as if they carried traffic, and returns their
// states so far.
func (p *prober) ProbeDataPaths(peer overlay.NodeID) (states []overlay.DataPathState) {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, n := range p.networks {
		p.use(now, n, peer)
	}
	for _, encrypted := range []bool{false, true} {
		if path := p.paths[dataPathKey{peer: peer, encrypted: encrypted}]; path != nil {
			states = append(states, path.published.State)
		}
	}
	return states
}

// ProbeEnds is where a peer's probes arrive in one network.
type ProbeEnds struct {
	NS          datapath.NS
	Local, Peer netip.Addr
}

// VXLANProbeEnds returns where a peer's probes arrive in the unencrypted networks that it shares with this node.
func (p *prober) VXLANProbeEnds(peer overlay.NodeID) (all []ProbeEnds) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, n := range p.networks {
		if addr, ok := n.Target(peer); ok && !n.Encrypted {
			all = append(all, ProbeEnds{NS: n.NS, Local: n.Source, Peer: addr})
		}
	}
	return all
}

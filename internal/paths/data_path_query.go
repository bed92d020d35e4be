package paths

import (
	"time"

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

//go:build linux

package daemon

import (
	"github.com/heddle-net/heddle/datapath/announce"
	"github.com/heddle-net/heddle/overlay/floatingip"
	"github.com/heddle-net/heddle/overlay/floatingip/election"
)

// segment returns the host on which floating IPs are announced.
func (c *core) segment() announce.Host { return announce.Host{Tables: c.kernel.Tables} }

// newFloating returns the component that elects and serves this node's floating IPs.
func (m *member) newFloating() *floatingip.Keeper {
	return &floatingip.Keeper{
		Self:          m.nodeID(),
		Cluster:       m.watcher.Load(),
		Host:          m.core.segment(),
		Log:           m.log,
		Candidate:     election.NewCandidate(m.peers.Vote),
		ActiveChanged: m.record.gatewayChanged.Send,
	}
}

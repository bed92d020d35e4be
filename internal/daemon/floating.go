//go:build linux

package daemon

import (
	"github.com/heddle-net/heddle/datapath/announce"
	"github.com/heddle-net/heddle/overlay/floatingip"
	"github.com/heddle-net/heddle/overlay/floatingip/election"
)

// segment returns the host on which floating IPs are announced.
func (c *core) segment() announce.Host { return announce.Host{Tables: c.kernel.Tables} }

func (m *member) newFloating() *floatingip.Keeper {
	return &floatingip.Keeper{
		Self: m.cred.Identity().Node, Cluster: m.watcher.Load(), Host: m.core.segment(), Log: m.log,
		Candidate: election.NewCandidate(m.peers.Vote), ActiveChanged: m.record.gatewayChanged.Send,
	}
}

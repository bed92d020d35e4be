//go:build linux

package daemon

import (
	"github.com/heddle-net/heddle/datapath/segment"
	"github.com/heddle-net/heddle/overlay/election"
	"github.com/heddle-net/heddle/overlay/floating"
)

// segment is the host, as floating addresses need it.
func (p *parts) segment() segment.Host { return segment.Host{Tables: p.kernel.Tables} }

func newFloating(m *member) *floating.Keeper {
	return &floating.Keeper{
		Self: m.cred.Identity().Node, Facts: m.watcher, Host: m.d.segment(), Log: m.log,
		Candidate: election.NewCandidate(m.others.Vote),
	}
}

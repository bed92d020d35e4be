package agent

import (
	"sync"

	"github.com/heddle-net/heddle/overlay"
)

// newestGrant is the latest point in the cluster's history from which the node has a lease. It is
// kept outside the loop, so that reconnecting to a manager never waits for the loop.
type newestGrant struct {
	mu       sync.Mutex
	revision uint64
	digest   string
}

func (g *newestGrant) note(grant NetworkLeases) {
	if grant.Network.Scope() == overlay.ScopeNode { // its revisions are the node's own
		return
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	if grant.Revision > g.revision {
		g.revision, g.digest = grant.Revision, grant.Digest
	}
}

// NewestGrant returns the latest revision from which the node has a lease, and the digest of the
// history up to it. It may be called before Run.
func (a *Agent) NewestGrant() (revision uint64, digest string) {
	a.newestGrant.mu.Lock()
	defer a.newestGrant.mu.Unlock()
	return a.newestGrant.revision, a.newestGrant.digest
}

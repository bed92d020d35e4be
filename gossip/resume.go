package gossip

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
)

// Resume stores the records that this node had published before a restart, without pushing them. A
// peer that lacks some gets them in Sync.
func (r *records) Resume(network overlay.NetworkID, records []overlay.Signed, lease overlay.Signed) error {
	if _, err := r.addOwn(network, records, lease); err != nil {
		return err
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.resumed[network] = r.table.Newest(network, r.self)
	return nil
}

// Following is closed by the first call of SetParticipants. Until then, this node's checksums differ
// from everyone's, so running it would make each peer that compares them open a stream.
func (r *records) Following() <-chan struct{} { return r.following }

// pushUnsent pushes the resumed records that a peer lacks according to its digests. If the daemon
// was stopped between saving and pushing them, every peer does, and would need an exchange of its own.
func (n *Node) pushUnsent(theirs []part) {
	noWait, cancel := context.WithCancel(n.life)
	cancel()
	for _, p := range theirs {
		if claims := n.records.takeUnsent(p.Network, p.Digest[n.Self]); len(claims) > 0 {
			n.pushes.publish(noWait, p.Network, claims, anyPeer)
		}
	}
}

// takeUnsent returns this node's records after a version, if that is older than the resumed ones and
// they are few enough for chunks. It returns records only once per network.
func (r *records) takeUnsent(network overlay.NetworkID, after overlay.Version) []overlay.Claim {
	r.mu.Lock()
	defer r.mu.Unlock()
	if after.Compare(r.resumed[network]) >= 0 {
		return nil
	}

	budget := maxMergedBytes
	missing, complete := truncateBatch(r.table.After(network, r.self, after), &budget)
	if !complete {
		return nil
	}
	delete(r.resumed, network)
	return missing.Claims
}

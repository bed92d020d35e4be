package state

import (
	"sort"

	"github.com/heddle-net/heddle/overlay"
)

// maxJournal is the number of row changes that the journal retains.
const maxJournal = 16384

// table identifies a kind of row.
type table uint8

const (
	tNode    table = iota + 1
	tRole          // a node's role, which changes what it may see
	tRemoval       // a node's removal
	tNetwork
	tLease
	tJoined // the first lease of a node in a network
	tKeys   // signing key ring and gossip keys
	tToken  // not visible to nodes
	tLock   // the unlock key; not visible to nodes
	tParams
	tLevel
	tService
	tUnpublished // an ingress service that was removed or lost its ingress ports
	tIngress     // a network that gained its first ingress service or lost its last
	tFloating    // all floating IPs
	tEgressIPs   // all egress IPs
)

// key identifies a changed row.
type key struct {
	table   table
	node    overlay.NodeID
	network overlay.NetworkID
	service overlay.ServiceID
}

// journal holds the most recent changes, oldest first.
type journal struct {
	list  []entry
	floor uint64 // changes up to this revision may be missing
	base  string // the digest at floor
}

type entry struct {
	rev    uint64
	digest string
	key
}

func (j *journal) add(rev uint64, digest string, keys []key) {
	for _, k := range keys {
		j.list = append(j.list, entry{rev, digest, k})
	}
	// Trim in batches to amortize the copy.
	if drop := len(j.list) - maxJournal; drop > maxJournal/4 {
		j.floor, j.base = j.list[drop-1].rev, j.list[drop-1].digest
		j.list = append([]entry(nil), j.list[drop:]...)
	}
}

// since returns the rows changed after rev. It reports false if the journal does not reach back
// that far.
func (j *journal) since(rev uint64) (map[key]bool, bool) {
	if rev < j.floor {
		return nil, false
	}
	out := map[key]bool{}
	for i := len(j.list) - 1; i >= 0 && j.list[i].rev > rev; i-- {
		out[j.list[i].key] = true
	}
	return out, true
}

// digestAt returns the digest of the last revision at or before index, or "" if the journal does
// not reach back that far.
func (j *journal) digestAt(index uint64) string {
	if index < j.floor {
		return ""
	}
	later := sort.Search(len(j.list), func(i int) bool { return j.list[i].rev > index })
	if later == 0 {
		return j.base
	}
	return j.list[later-1].digest
}

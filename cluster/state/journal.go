package state

import (
	"sort"

	"github.com/heddle-net/heddle/overlay"
)

// maxJournal is the number of row changes that the journal retains.
const maxJournal = 16384

// rowKind identifies a kind of row.
type rowKind uint8

const (
	nodeRow    rowKind = iota + 1
	roleRow            // a node's role, which changes what it may see
	removalRow         // a node's removal
	networkRow
	leaseRow
	joinedRow    // the first lease of a node in a network
	keysRow      // signing key ring and gossip keys
	tokenRow     // not visible to nodes
	unlockKeyRow // the unlock key; not visible to nodes
	paramsRow
	levelRow
	serviceRow
	unpublishedRow // an ingress service that was removed or lost its ingress ports
	ingressRow     // a network that gained its first ingress service or lost its last
	floatingRow    // all floating IPs
	egressIPsRow   // all egress IPs
)

// rowKey identifies a changed row.
type rowKey struct {
	kind    rowKind
	node    overlay.NodeID
	network overlay.NetworkID
	service overlay.ServiceID
}

// journal holds the most recent changes, oldest first.
type journal struct {
	entries    []journalEntry
	watermark  uint64 // changes up to this revision may be missing
	baseDigest string // the digest at watermark
}

type journalEntry struct {
	rev    uint64
	digest string
	rowKey
}

func (j *journal) add(rev uint64, digest string, keys []rowKey) {
	for _, k := range keys {
		j.entries = append(j.entries, journalEntry{rev: rev, digest: digest, rowKey: k})
	}

	// Trim in batches to amortize the copy.
	if drop := len(j.entries) - maxJournal; drop > maxJournal/4 {
		lastDropped := j.entries[drop-1]
		j.watermark = lastDropped.rev
		j.baseDigest = lastDropped.digest
		j.entries = append([]journalEntry(nil), j.entries[drop:]...)
	}
}

// since returns the rows changed after rev. It reports false if the journal does not reach back
// that far.
func (j *journal) since(rev uint64) (map[rowKey]bool, bool) {
	if rev < j.watermark {
		return nil, false
	}

	changed := map[rowKey]bool{}
	for i := len(j.entries) - 1; i >= 0 && j.entries[i].rev > rev; i-- {
		changed[j.entries[i].rowKey] = true
	}
	return changed, true
}

// digestAt returns the digest of the last revision at or before index, or "" if the journal does
// not reach back that far.
func (j *journal) digestAt(index uint64) string {
	if index < j.watermark {
		return ""
	}

	later := sort.Search(len(j.entries), func(i int) bool { return j.entries[i].rev > index })
	if later == 0 {
		return j.baseDigest
	}
	return j.entries[later-1].digest
}

package state

import (
	"sort"

	"github.com/heddle-net/heddle/overlay"
)

// maxJournal bounds the number of changed rows that the journal remembers.
const maxJournal = 16384

// table names a kind of row.
type table uint8

const (
	tNode    table = iota + 1
	tRole          // of a node; what it may see changes
	tRemoval       // of a node
	tNetwork
	tLease
	tEntered // a lease whose node was no participant before
	tKeys    // ring and gossip keys
	tToken   // no node sees it
	tLock    // the unlock key; no node sees it
	tParams
	tLevel
	tService
	tUnpublished // a service that was on every node; it is gone, or is only where its network is
	tIngress     // a network that gets its first service on every node, or loses its last
	tFloating    // all floating addresses
)

// key names a row that changed.
type key struct {
	table   table
	node    overlay.NodeID
	network overlay.NetworkID
	service overlay.ServiceID
}

// journal is the newest changes, oldest first.
type journal struct {
	list  []entry
	floor uint64 // changes up to this revision may be missing
	base  string // the digest of that revision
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
	// Seldom, so that it costs little per change.
	if drop := len(j.list) - maxJournal; drop > maxJournal/4 {
		j.floor, j.base = j.list[drop-1].rev, j.list[drop-1].digest
		j.list = append([]entry(nil), j.list[drop:]...)
	}
}

// since is the changes after the revision, each row once, or false when some are forgotten.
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

// digestAt is the digest of the newest revision up to an entry of the log, or "" when that is
// forgotten.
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

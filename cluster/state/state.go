package state

import (
	"slices"
	"sync"

	"github.com/heddle-net/heddle/internal/legacytext"
	"github.com/heddle-net/heddle/overlay"
)

// State is one manager's copy of the replicated state. It is safe for concurrent use, but Apply and
// Restore must not be called concurrently with each other. Create one with New.
type State struct {
	mu      sync.Mutex
	t       *tables
	journal journal
	waiting map[uint64]chan struct{} // by revision; closed when it is exceeded
	view    *View                    // nil after a change

	onChange func(Change) // see OnChange
}

// New returns an empty state.
func New() *State {
	return &State{t: newTables(), waiting: map[uint64]chan struct{}{}}
}

// Apply applies a Raft log entry. Indexes must increase from call to call. Each command documents
// the type of its result.
//
// If the error is [Fatal], this build cannot apply the log and the node must stop, because skipping
// the entry would make it diverge from the other managers. Any other error is an overlay.Error that
// rejects the command and leaves the rows unchanged.
//
// A repeated request changes nothing. It gets the first attempt's error, or a result built from the
// current rows.
func (s *State) Apply(index uint64, entry []byte) (any, error) {
	e, c, err := decode(entry)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.t
	if index <= t.applied {
		return nil, fatalf("log entry %d is out of order after entry %d", index, t.applied)
	}
	t.applied = index
	if o, ok := t.done.find(e.Req); ok {
		if o.Kind != e.Kind {
			return nil, overlay.Errorf(overlay.Invalid,
				"request ID %s was used for a %s command and cannot be reused for %s; use a new ID", e.Req, o.Kind, e.Kind)
		}
		return t.result(o)
	}
	o, removed := outcome{Req: e.Req, Kind: e.Kind}, t.removedBy(c)
	if o.ref, err = t.apply(c, index); err != nil {
		o.Error = &overlay.Error{Kind: overlay.KindOf(err), Msg: err.Error()}
		if t.level < overlay.CoexistenceLevel { // record what older managers record
			o.Error.Msg = legacytext.Of(err)
		}
	}
	t.done.add(o)
	if len(t.changes) > 0 {
		s.advanceRevision()
		if e.By != nil && s.onChange != nil {
			s.onChange(t.change(e, c, o.ref, removed))
		}
	}
	return t.result(o)
}

// Answered reports whether a request has been applied, and returns its error.
func (s *State) Answered(req string) (bool, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	o, ok := s.t.done.find(req)
	if o.Error != nil {
		return ok, o.Error
	}
	return ok, nil
}

// advanceRevision publishes the pending changes as a new revision.
func (s *State) advanceRevision() {
	s.t.revision = s.t.applied
	if slices.ContainsFunc(s.t.changes, key.inCheckpoint) {
		s.t.renewCheckpoint()
	}
	s.t.digest = s.t.nextDigest()
	s.journal.add(s.t.revision, s.t.digest, s.t.changes)
	s.t.changes = nil
	s.announce()
}

func (s *State) announce() {
	s.view = nil
	for rev, ch := range s.waiting {
		if rev < s.t.revision {
			close(ch)
			delete(s.waiting, rev)
		}
	}
}

// Changed returns a channel that is closed once the revision is higher than rev.
func (s *State) Changed(rev uint64) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if rev < s.t.revision {
		return closed
	}
	if s.waiting[rev] == nil {
		s.waiting[rev] = make(chan struct{})
	}
	return s.waiting[rev]
}

var closed = func() chan struct{} { c := make(chan struct{}); close(c); return c }()

// Level returns the cluster's feature level.
func (s *State) Level() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.t.level
}

// Params returns the cluster's settings.
func (s *State) Params() overlay.Params {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.t.Params
}

// NetworkWithID looks up a network by its full ID only, since another network may be named like it.
func (s *State) NetworkWithID(id overlay.NetworkID) (overlay.Network, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n, ok := s.t.networks.m[id]; ok {
		return n.def, true
	}
	return overlay.Network{}, false
}

// NetworkNamed looks up a network by name or full ID in constant time.
func (s *State) NetworkNamed(ref string) (overlay.Network, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	id, ok := s.t.networksByName[ref]
	if !ok {
		id = overlay.NetworkID(ref)
	}
	n, ok := s.t.networks.m[id]
	if !ok {
		return overlay.Network{}, false
	}
	return n.def, true
}

// View returns an immutable view of the current revision. It is cheap to call.
func (s *State) View() *View {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.view == nil {
		t := s.t
		s.view = &View{
			Revision: t.revision, Place: t.Place, Level: t.level, Params: t.Params, CA: t.CA,
			CAKey: t.CAKey, Ring: t.Ring, GossipKeys: t.GossipKeys, UnlockKey: t.UnlockKey,
			Nodes: t.nodes.share(), Removals: t.removals.share(), Tokens: t.tokens.share(),
			networks: t.networks.share(), services: t.services.share(), members: t.members.share(),
			gossipRotation: t.GossipRotation, removed: t.removed,
			Former: t.Former, Made: t.keyTimes(), signingRotation: t.SigningRotation, caRotation: t.CARotation,
		}
	}
	return s.view
}

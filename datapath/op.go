package datapath

// Op is one operation on the kernel. Operations are idempotent: an existing object is replaced, and
// deleting a missing one succeeds. The exception is that AddLink fails if a link that heddle does
// not own has the name.
type Op interface {
	For() Owner  // "" means the whole node
	At() LinkKey // the affected link, or the namespace if Name is empty
	String() string

	object() string                      // the kind of the affected object
	describeObserved(have *State) string // describes its observed state; "" if that is correct
	apply(*State)
}

// Batches splits ops into batches, preserving their order. Consecutive operations on FDB and
// neighbour entries, possibly tens of thousands, form one batch; every other operation is a batch
// of its own. If ops come from Diff, the operations in a batch affect distinct entries and are
// independent.
func Batches(ops []Op) (batches [][]Op) {
	for start, i := 0, 1; start < len(ops); i++ {
		if i == len(ops) || !onEntry(ops[i-1]) || !onEntry(ops[i]) {
			batches = append(batches, ops[start:i])
			start = i
		}
	}
	return batches
}

func onEntry(op Op) bool {
	switch op := op.(type) {
	case SetNeighbor, DelNeighbor, SetFDB:
		return true
	case DelFDB:
		return op.VTEP != IncompleteVTEP // an incomplete entry must be deleted before it is set
	}
	return false
}

// Apply updates s to the state of the kernel after op.
func (s *State) Apply(op Op) {
	s.applied = nil
	op.apply(s)
}

// dropRows removes the rows that the kernel deletes with a link.
func (s *State) dropRows(l LinkKey) {
	for k := range s.Addresses {
		if k.NS == l.NS && k.Link == l.Name {
			delete(s.Addresses, k)
		}
	}
	s.dropNeighbors(l, false)
	s.dropRoutes(l, false)
	s.dropFDB(l, false)
	for k := range s.WGPeers {
		if k.NS == l.NS && k.Link == l.Name {
			delete(s.WGPeers, k)
		}
	}
}

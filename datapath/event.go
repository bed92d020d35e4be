package datapath

// Event is a kernel notification that gives an object's new state or reports its removal. Only the
// latest event for each object matters.
type Event interface {
	// Key identifies the object.
	Key() any
	// matches reports whether the event agrees with the cached state.
	matches(*indexedState) bool
}

// TableEvent reports that another process modified one of heddle's nftables tables.
type TableEvent struct {
	NS    NS
	Table string
}

// SysctlEvent reports that a sysctl no longer has the required value.
type SysctlEvent struct{ NS NS }

// UnexpectedEvents returns the events that contradict s, and so require the kernel state to be read
// again. Events caused by heddle's own operations, or about links that it does not own, are
// expected.
func UnexpectedEvents(s *State, events []Event) (out []Event) {
	b := indexedState{State: s}
	for _, n := range events {
		if !n.matches(&b) {
			out = append(out, n)
		}
	}
	return out
}

// indexedState is a State with lazily built lookup tables.
type indexedState struct {
	*State
	owned      map[NS]bool           // namespaces in which heddle owns everything
	byPeer     map[LinkKey]LinkState // veths, by the key of their peer
	handedOver map[Owner]bool        // owners whose link a runtime is moving into a workload's namespace

	removable map[NS]map[RemovalEvent]bool // results of removalsIn
}

func (b *indexedState) index() {
	if b.owned != nil {
		return
	}

	b.owned, b.byPeer, b.handedOver = map[NS]bool{}, map[LinkKey]LinkState{}, map[Owner]bool{}
	for k, l := range b.Links {
		if k.NS != (NS{}) && !l.InWorkload() {
			b.owned[k.NS] = true
		}
		if l.Kind == Veth && l.Peer.Name != "" {
			b.byPeer[l.Peer.Key()] = l
		}
		if l.Peer.HandedOver || !l.HandoverAddrs.IsEmpty() {
			b.handedOver[l.Owner] = true
		}
	}
}

// ownsNamespace reports whether heddle owns everything in ns.
func (b *indexedState) ownsNamespace(ns NS) bool {
	b.index()
	return b.owned[ns]
}

func (n TableEvent) Key() any                  { return n }
func (n SysctlEvent) Key() any                 { return n }
func (TableEvent) matches(*indexedState) bool  { return false }
func (SysctlEvent) matches(*indexedState) bool { return false }

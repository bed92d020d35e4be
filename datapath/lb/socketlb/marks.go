package socketlb

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/cilium/ebpf"

	"github.com/heddle-net/heddle/datapath"
)

// mark is a key of the marks map. The connect programs add one when a namespace connects to a backend.
type mark struct {
	Bits                 uint32 // prefix length, always markBits
	Cookie               [8]byte
	VIP, Backend         [16]byte
	VIPPort, BackendPort uint32 // as in key and slot
}

const markBits = 384

// noneLost is in the map while it is complete. A program that cannot add its mark deletes it.
var noneLost = mark{Bits: markBits}

func (m mark) target() datapath.Target {
	vip := decodeAddrPort(m.VIP, m.VIPPort)
	return datapath.Target{
		Frontend: datapath.Frontend{Addr: vip.Addr(), Proto: "tcp", Port: vip.Port()},
		Backend:  decodeAddrPort(m.Backend, m.BackendPort),
	}
}

// history is what is known about the connections of a namespace.
type history struct {
	reached datapath.Targets
	listed  bool // reached includes the connections that have left no mark
}

// mayHaveStale reports whether the namespace may have a connection that its VIPs do not keep.
func (h *history) mayHaveStale(vipAt map[netip.Addr]*datapath.VIP) bool {
	for t := range h.reached {
		if !vipAt[t.Frontend.Addr].KeepsFlow(t.Frontend, t.Backend) {
			return true
		}
	}
	return !h.listed
}

// collectMarks moves the marks from the map to the histories of their namespaces.
func (s *Sockets) collectMarks() error {
	var all []mark
	m, value := mark{}, uint32(0)
	iter := s.tables.marks.Iterate()
	for iter.Next(&m, &value) {
		if m != noneLost {
			all = append(all, m)
		}
	}

	for _, m := range all {
		if h := s.histories[cookie{Bits: 64, ID: m.Cookie}]; h != nil {
			h.reached[m.target()] = true
		}
		if err := s.tables.marks.Delete(&m); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
			return fmt.Errorf("failed to delete a mark: %w", err)
		}
	}
	if iter.Err() == nil && s.tables.marks.Lookup(&noneLost, &value) == nil {
		return nil
	}

	for _, h := range s.histories {
		h.listed = false
	}
	_ = s.tables.marks.Put(&noneLost, &value) // without it, the next change lists all namespaces too
	return nil
}

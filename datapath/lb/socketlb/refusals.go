package socketlb

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/heddle-net/heddle/datapath"
)

// refusal is a key of the refusals map.
type refusal struct {
	Cookie [8]byte
	Addr   [16]byte
	Port   uint32 // as in key
}

const (
	maxRefusals       = 4096 // destinations between two calls of TakeRefusals; the least recently used make room
	maxClientRefusals = 64
)

// TakeRefusals returns the connections that were refused since the last call, because their VIP lacks the
// port or has no backends. Each client's most repeated destination comes first.
func (s *Sockets) TakeRefusals() map[datapath.NS][]datapath.Attempts {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.tables == nil {
		return nil
	}

	byCookie := s.tables.takeRefusals()
	if len(byCookie) == 0 {
		return nil
	}

	all := map[datapath.NS][]datapath.Attempts{}
	for ns, id := range s.cookies {
		if refused := byCookie[id]; refused != nil {
			slices.SortFunc(refused, func(a, b datapath.Attempts) int { return cmp.Or(b.Count-a.Count, a.To.Compare(b.To)) })
			all[ns] = refused[:min(len(refused), maxClientRefusals)]
		}
	}
	return all
}

// takeRefusals empties the map, and returns its entries by namespace cookie.
func (t *tables) takeRefusals() map[uint64][]datapath.Attempts {
	var keys []refusal
	var r refusal
	for err := t.refusals.NextKey(nil, &r); err == nil && len(keys) < maxRefusals; {
		keys = append(keys, r)
		err = t.refusals.NextKey(&keys[len(keys)-1], &r)
	}

	all := map[uint64][]datapath.Attempts{}
	for _, r := range keys {
		var count uint64
		if t.refusals.LookupAndDelete(&r, &count) == nil {
			id := binary.NativeEndian.Uint64(r.Cookie[:])
			all[id] = append(all[id], datapath.Attempts{To: decodeAddrPort(r.Addr, r.Port), Outcome: datapath.Refused, Count: int(count)})
		}
	}
	return all
}

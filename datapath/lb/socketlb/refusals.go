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
	maxRefusals       = 4096 // destinations between two calls of TakeRefusals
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

	byCookie := map[uint64][]datapath.Attempts{}
	for range maxRefusals {
		var r refusal
		var count uint64
		if s.tables.refusals.NextKey(nil, &r) != nil || s.tables.refusals.LookupAndDelete(&r, &count) != nil {
			break
		}
		id := binary.NativeEndian.Uint64(r.Cookie[:])
		byCookie[id] = append(byCookie[id], datapath.Attempts{To: decodeAddrPort(r.Addr, r.Port), Outcome: datapath.Refused, Count: int(count)})
	}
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

package hostinfo

import (
	"encoding/binary"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// NeighborTable describes the ARP or NDP table, which all namespaces share.
type NeighborTable struct {
	Six     bool
	Limit   int    // gc_thresh3: the maximum number of non-permanent entries
	Entries int    // including permanent ones
	Full    uint64 // number of overflows since boot
}

// NeighborTables returns the limits and usage of the neighbor tables.
func (h *Host) NeighborTables() (out []NeighborTable, err error) {
	c, err := h.open(datapath.NS{})
	if err != nil {
		return nil, err
	}
	defer c.Close()
	const ( // sizes, attributes and offsets from linux/neighbour.h
		headSize               = 4
		thresh3, config, stats = 4, 5, 7
		entriesAt, fullsAt     = 4, 10 * 8
	)
	err = c.Dump(netlink.Request(unix.RTM_GETNEIGHTBL, 0, make([]byte, headSize)),
		func() { out = nil }, func(b []byte) {
			var t NeighborTable
			main := false
			if len(b) < headSize || b[0] != unix.AF_INET && b[0] != unix.AF_INET6 {
				return
			}
			t.Six = b[0] == unix.AF_INET6
			for typ, v := range netlink.Attributes(b[headSize:]) {
				switch typ {
				case thresh3:
					t.Limit = int(netlink.U32(v))
				case config: // present for the table itself, but not in per-link messages
					if main = len(v) >= entriesAt+4; main {
						t.Entries = int(netlink.U32(v[entriesAt:]))
					}
				case stats:
					if len(v) >= fullsAt+8 {
						t.Full = binary.NativeEndian.Uint64(v[fullsAt:])
					}
				}
			}
			if main {
				out = append(out, t)
			}
		})
	if err != nil {
		err = fmt.Errorf("failed to read the neighbor table limits: %w", err)
	}
	return out, err
}

package hostinfo

import (
	"encoding/binary"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// NeighborTable is ARP's or ND's table: the kernel has one for all namespaces.
type NeighborTable struct {
	Six     bool
	Limit   int    // gc_thresh3: entries, but for permanent ones, that there can be at most
	Entries int    // with permanent ones
	Full    uint64 // how often an entry was refused, since the boot
}

// NeighborTables reads the limits of neighbour entries.
func (h *Host) NeighborTables() (out []NeighborTable, err error) {
	c, err := h.open(datapath.NS{})
	if err != nil {
		return nil, err
	}
	defer c.Close()
	const ( // of struct ndtmsg and what follows it (linux/neighbour.h)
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
				case config: // of the table, not of a link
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
		err = fmt.Errorf("read the limits of neighbour entries: %w", err)
	}
	return out, err
}

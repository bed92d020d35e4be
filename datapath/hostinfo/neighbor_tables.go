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
	Six     bool   // it is the table for IPv6
	Limit   int    // gc_thresh3: the maximum number of non-permanent entries
	Entries int    // including permanent ones
	Full    uint64 // number of overflows since boot
}

// NeighborTables returns the limits and usage of the neighbor tables.
func (h *Host) NeighborTables() (tables []NeighborTable, err error) {
	c, err := h.open(datapath.NS{})
	if err != nil {
		return nil, err
	}
	defer c.Close()

	request := netlink.Request(unix.RTM_GETNEIGHTBL, 0, make([]byte, ndtmsgSize))
	err = c.Dump(request, func() { tables = nil }, func(message []byte) {
		if t, ok := parseNeighborTable(message); ok {
			tables = append(tables, t)
		}
	})
	if err != nil {
		return tables, fmt.Errorf("failed to read the neighbor table limits: %w", err)
	}
	return tables, nil
}

// Sizes, attributes and offsets from linux/neighbour.h.
const (
	ndtmsgSize = 4

	ndtaThresh3 = 4
	ndtaConfig  = 5
	ndtaStats   = 7

	ndtcEntriesAt    = 4      // in struct ndt_config
	ndtsTableFullsAt = 10 * 8 // in struct ndt_stats
)

// parseNeighborTable reports false unless the message describes the ARP or NDP table itself.
func parseNeighborTable(message []byte) (t NeighborTable, ok bool) {
	if len(message) < ndtmsgSize {
		return t, false
	}
	family, attributes := message[0], message[ndtmsgSize:]
	config := netlink.Attribute(attributes, ndtaConfig) // absent from the messages about single links
	if family != unix.AF_INET && family != unix.AF_INET6 || len(config) < ndtcEntriesAt+4 {
		return t, false
	}

	t = NeighborTable{
		Six:     family == unix.AF_INET6,
		Limit:   int(netlink.U32(netlink.Attribute(attributes, ndtaThresh3))),
		Entries: int(netlink.U32(config[ndtcEntriesAt:])),
	}
	if stats := netlink.Attribute(attributes, ndtaStats); len(stats) >= ndtsTableFullsAt+8 {
		t.Full = binary.NativeEndian.Uint64(stats[ndtsTableFullsAt:])
	}
	return t, true
}

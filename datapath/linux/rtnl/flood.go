package rtnl

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// floodEntry returns one of a VXLAN device's default destinations. The bridge has no half of it.
func floodEntry(link int32, vtep netip.Addr) netlink.Neigh {
	return netlink.Neigh{
		LinkIndex:    int(link),
		Family:       unix.AF_BRIDGE,
		State:        unix.NUD_NOARP | unix.NUD_PERMANENT,
		Flags:        unix.NTF_SELF,
		IP:           vtep.AsSlice(),
		HardwareAddr: make([]byte, len(datapath.MAC{})),
	}
}

// isFlood reports whether e was returned by floodEntry. Such an entry is appended to the other
// destinations instead of replacing them.
func isFlood(e *netlink.Neigh) bool { return e.Family == unix.AF_BRIDGE && e.Flags == unix.NTF_SELF }

// delAlteredFlood deletes the default destinations that have their own port, VNI or interface. The
// request must repeat those attributes, so each row is sent back as the kernel listed it.
func (w *Writer) delAlteredFlood(f datapath.FDBEntry) error {
	h, link, err := w.linkIn(f.NS, f.Link)
	if err != nil {
		return err
	}

	var rows [][]byte
	head := netlink.Ndmsg{Family: unix.AF_BRIDGE}
	err = h.Dump(rawnl.Request(unix.RTM_GETNEIGH, 0, head.Serialize()), func() { rows = nil }, func(b []byte) {
		if r, ok := ParseFDB(b); ok && r.Index == link && r.MAC == f.MAC && r.VTEP == f.VTEP {
			rows = append(rows, slices.Clone(b))
		}
	})

	for _, row := range rows {
		err = errors.Join(err, IgnoreNotFound(h.Do(rawnl.Request(unix.RTM_DELNEIGH, 0, row))))
	}
	return err
}

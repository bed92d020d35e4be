package rtnl

import (
	"errors"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// FDBRow is one half of a forwarding entry.
type FDBRow struct {
	Index  int32
	MAC    datapath.MAC
	Self   bool // in the device, else in the bridge
	Static bool // in the bridge, written by somebody
	VTEP   netip.Addr
}

func ParseFDB(b []byte) (r FDBRow, ok bool) {
	if len(b) < unix.SizeofNdMsg || b[0] != unix.AF_BRIDGE {
		return r, false
	}
	r.Index = int32(netlink.U32(b[4:]))
	state := netlink.U16(b[8:])
	r.Self = b[10]&unix.NTF_SELF != 0
	r.Static = !r.Self && state&unix.NUD_NOARP != 0 && state&unix.NUD_PERMANENT == 0
	for t, v := range netlink.Attributes(b[unix.SizeofNdMsg:]) {
		switch t {
		case unix.NDA_LLADDR:
			copy(r.MAC[:], v)
		case unix.NDA_DST:
			r.VTEP, _ = netip.AddrFromSlice(v)
		case unix.NDA_VLAN:
			return r, false // of a bridge that filters VLANs, which heddle's does not
		}
	}
	return r, true
}

// EachFDBRow hands all forwarding entries to each, as neighbors does.
func (h *Conn) EachFDBRow(begin func(), each func(FDBRow)) error {
	return h.Dump(netlink.Request(unix.RTM_GETNEIGH, 0, ndmsg(unix.AF_BRIDGE, 0, 0, 0)), begin,
		func(b []byte) {
			if row, ok := ParseFDB(b); ok {
				each(row)
			}
		})
}

// newFDB is the request that writes an entry: a remote one into the bridge and the VXLAN device
// at once.
func newFDB(link int32, f datapath.FDBEntry) *netlink.Message {
	m := netlink.Request(unix.RTM_NEWNEIGH, unix.NLM_F_CREATE|unix.NLM_F_REPLACE,
		ndmsg(unix.AF_BRIDGE, link, nudStatic, places(f))).
		Bytes(unix.NDA_LLADDR, f.MAC[:])
	if f.VTEP.IsValid() {
		m.Bytes(unix.NDA_DST, f.VTEP.AsSlice())
	}
	return m
}

func delFDB(link int32, f datapath.FDBEntry, places uint8) *netlink.Message {
	return netlink.Request(unix.RTM_DELNEIGH, 0, ndmsg(unix.AF_BRIDGE, link, nudStatic, places)).
		Bytes(unix.NDA_LLADDR, f.MAC[:])
}

// places are where an entry stands.
func places(f datapath.FDBEntry) uint8 {
	if f.VTEP.IsValid() {
		return unix.NTF_MASTER | unix.NTF_SELF
	}
	return unix.NTF_MASTER
}

func (w *Writer) delFDB(f datapath.FDBEntry) error {
	h, i, err := w.linkIn(f.NS, f.Link)
	if err != nil {
		return Gone(err)
	}
	err = h.Do(delFDB(i, f, places(f)))
	// one half is missing: the kernel stops at the first
	if f.VTEP.IsValid() && errors.Is(err, unix.ENOENT) {
		return errors.Join(Gone(h.Do(delFDB(i, f, unix.NTF_MASTER))),
			Gone(h.Do(delFDB(i, f, unix.NTF_SELF))))
	}
	return Gone(err)
}

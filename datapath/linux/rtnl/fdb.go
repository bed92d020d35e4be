package rtnl

import (
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// FDBRow is one half of an FDB entry: the row in the bridge, or the row in the VXLAN device.
type FDBRow struct {
	Index  int32
	MAC    datapath.MAC
	Self   bool // in the device rather than the bridge
	Static bool // in the bridge, and configured rather than learned
	VTEP   netip.Addr
}

// ParseFDB decodes an FDB row from a dump or a notification.
func ParseFDB(b []byte) (r FDBRow, ok bool) {
	if len(b) < unix.SizeofNdMsg || b[0] != unix.AF_BRIDGE {
		return r, false
	}

	r.Index = int32(rawnl.U32(b[ndmIndex:]))
	state := rawnl.U16(b[ndmState:])
	r.Self = b[ndmFlags]&unix.NTF_SELF != 0
	r.Static = !r.Self && state&unix.NUD_NOARP != 0 && state&unix.NUD_PERMANENT == 0

	altered := false
	for t, v := range rawnl.Attributes(b[unix.SizeofNdMsg:]) {
		switch t {
		case unix.NDA_LLADDR:
			copy(r.MAC[:], v)
		case unix.NDA_DST:
			r.VTEP, _ = netip.AddrFromSlice(v)
		case unix.NDA_PORT, unix.NDA_VNI, unix.NDA_IFINDEX: // only if they differ from the device's
			altered = true
		case unix.NDA_VLAN:
			return r, false // from a VLAN-filtering bridge, which heddle does not use
		}
	}
	if altered && r.Self && r.MAC == (datapath.MAC{}) {
		r.VTEP = datapath.IncompleteVTEP
	}
	return r, true
}

// EachFDBRow calls each for every FDB row. It calls begin first, and again if the dump restarts.
func (h *Conn) EachFDBRow(begin func(), each func(FDBRow)) error {
	head := netlink.Ndmsg{Family: unix.AF_BRIDGE}
	return h.Dump(rawnl.Request(unix.RTM_GETNEIGH, 0, head.Serialize()), begin, func(b []byte) {
		if row, ok := ParseFDB(b); ok {
			each(row)
		}
	})
}

// anyVTEP stands for no destination, because the netlink library always sends one. A bridge ignores
// it, and a VXLAN device that is asked to delete an entry takes it as a wildcard.
var anyVTEP = net.IPv4zero.To4()

// fdbEntry returns a static entry, which never ages. An entry with a VTEP is written to both the
// bridge and the VXLAN device by one request.
func fdbEntry(link int32, mac datapath.MAC, vtep netip.Addr) netlink.Neigh {
	e := netlink.Neigh{
		LinkIndex:    int(link),
		Family:       unix.AF_BRIDGE,
		State:        unix.NUD_NOARP | unix.NUD_REACHABLE,
		Flags:        unix.NTF_MASTER,
		IP:           anyVTEP,
		HardwareAddr: mac[:],
	}
	if vtep.IsValid() {
		e.Flags |= unix.NTF_SELF
		e.IP = vtep.AsSlice()
	}
	return e
}

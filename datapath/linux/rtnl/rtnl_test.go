package rtnl

import (
	"strings"
	"testing"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// body returns the payload of a message.
func body(m *rawnl.Message) []byte { return m.AppendTo(nil, 0, 0)[unix.SizeofNlMsghdr:] }

// FuzzParseLink checks that ParseLink terminates without panicking on any payload.
func FuzzParseLink(f *testing.F) {
	m := upLink(3).
		Str(unix.IFLA_IFNAME, "br0").U32(unix.IFLA_MTU, 1450)
	m.Nest(unix.IFLA_LINKINFO, func() { bridgeInfo(m) })
	f.Add(body(m))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, b []byte) {
		ParseLink(b)
	})
}

func TestParseLink(t *testing.T) {
	m := upLink(3).
		Str(unix.IFLA_IFNAME, "br0").U32(unix.IFLA_MTU, 1450).Str(unix.IFLA_IFALIAS, "heddle:n1")
	m.Nest(unix.IFLA_LINKINFO, func() { bridgeInfo(m) })
	l := ParseLink(body(m))
	if l.Name != "br0" || l.Index != 3 || !l.Up || l.MTU != 1450 || l.Kind != "bridge" ||
		l.Owner() != "n1" {
		t.Errorf("ParseLink() returned unexpected link %+v", l)
	}
}

// EOPNOTSUPP is what a kernel without the vxlan module returns.
func TestKernelWithoutVXLAN(t *testing.T) {
	err := (&Writer{}).explainAdd(datapath.Link{Kind: datapath.VXLAN, Name: "vxlan0"}, nil, nil,
		unix.EOPNOTSUPP)
	if datapath.FaultOf(err) != datapath.Unsupported ||
		!strings.Contains(err.Error(), "cannot create vxlan devices") {
		t.Errorf("got %v, want an Unsupported error that names vxlan", err)
	}
}

// upLink starts a message about a link that is up.
func upLink(index int32) *rawnl.Message {
	head := nl.NewIfInfomsg(unix.AF_UNSPEC)
	head.Index, head.Flags = index, unix.IFF_UP
	return rawnl.Request(unix.RTM_NEWLINK, 0, head.Serialize())
}

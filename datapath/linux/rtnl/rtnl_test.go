package rtnl

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// body is a message without its header.
func body(m *netlink.Message) []byte { return m.AppendTo(nil, 0, 0)[unix.SizeofNlMsghdr:] }

// FuzzAnswers: whatever a payload holds, reading it ends and stays inside.
func FuzzAnswers(f *testing.F) {
	m := netlink.Request(unix.RTM_NEWLINK, 0, ifinfo(3, unix.IFF_UP, 0)).
		Str(unix.IFLA_IFNAME, "br0").U32(unix.IFLA_MTU, 1450)
	m.Nest(unix.IFLA_LINKINFO, func() { bridgeInfo(m) })
	f.Add(body(m))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, b []byte) {
		ParseLink(b)
	})
}

func TestParseLink(t *testing.T) {
	m := netlink.Request(unix.RTM_NEWLINK, 0, ifinfo(3, unix.IFF_UP, 0)).
		Str(unix.IFLA_IFNAME, "br0").U32(unix.IFLA_MTU, 1450).Str(unix.IFLA_IFALIAS, "heddle:n1")
	m.Nest(unix.IFLA_LINKINFO, func() { bridgeInfo(m) })
	l := ParseLink(body(m))
	if l.Name != "br0" || l.Index != 3 || !l.Up || l.MTU != 1450 || l.Kind != "bridge" ||
		l.Owner() != "n1" {
		t.Errorf("%+v", l)
	}
}

// The refusal is the kernel's own.
func TestKernelWithoutVXLAN(t *testing.T) {
	err := (&Writer{}).explainAdd(datapath.Link{Kind: datapath.VXLAN, Name: "vxlan0"}, nil, nil,
		unix.EOPNOTSUPP)
	if datapath.FaultOf(err) != datapath.Unsupported ||
		!strings.Contains(err.Error(), "cannot make vxlan devices") {
		t.Errorf("a kernel without vxlan: %v", err)
	}
}

package netlink

import (
	"bytes"
	"testing"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// Message adds attributes one by one. The result must equal the library's encoding of a whole tree.
func TestNestedMessageMatchesLibrary(t *testing.T) {
	head := nl.NewIfInfomsg(unix.AF_UNSPEC)
	m := Request(unix.RTM_NEWLINK, unix.NLM_F_CREATE, head.Serialize())
	m.Nest(1, func() {
		m.Str(2, "bridge").Nest(3, func() { m.U8(4, 9) }).Nest(5, func() {})
	}).BE32(6, 7)

	outer := nl.NewRtAttr(1, nil)
	outer.AddRtAttr(2, nl.ZeroTerminated("bridge"))
	outer.AddRtAttr(3, nil).AddRtAttr(4, []byte{9})
	outer.AddRtAttr(5, nil)
	want := nl.NewNetlinkRequest(unix.RTM_NEWLINK, unix.NLM_F_CREATE|unix.NLM_F_ACK)
	want.Seq, want.Data = 42, []nl.NetlinkRequestData{head, outer, nl.NewRtAttr(6, []byte{0, 0, 0, 7})}

	if got := m.AppendTo(nil, unix.NLM_F_ACK, 42); !bytes.Equal(got, want.Serialize()) {
		t.Errorf("got %x, want %x", got, want.Serialize())
	}
}

func TestAttributeWithoutPadding(t *testing.T) {
	b := nl.NewRtAttr(1, []byte{9}).Serialize()[:unix.SizeofRtAttr+1]
	if got := U8(Attribute(b, 1)); got != 9 {
		t.Errorf("got %d, want 9", got)
	}
}

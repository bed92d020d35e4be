// Package netlink exchanges raw netlink(7) messages: batches, notifications, and the requests that
// github.com/vishvananda/netlink cannot make. That library's nl package encodes them. See
// docs/dev/decisions/0049-netlink-library.md.
package netlink

import (
	"encoding/binary"
	"iter"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

func align(n int) int { return (n + 3) &^ 3 }

// Message is a netlink request under construction.
type Message struct{ req nl.NetlinkRequest }

// Request starts a message. body is the fixed header of the protocol family.
func Request(typ, flags uint16, body []byte) *Message {
	m := &Message{req: nl.NetlinkRequest{RawData: make([]byte, 0, 128)}}
	m.req.Type, m.req.Flags = typ, flags|unix.NLM_F_REQUEST
	m.req.AddRawData(body)
	return m
}

// Echo asks for the notifications that the request causes. See Conn.OnEcho.
func (m *Message) Echo() { m.req.Flags |= unix.NLM_F_ECHO }

// Bytes adds an attribute.
func (m *Message) Bytes(typ uint16, v []byte) *Message {
	m.req.AddRawData(nl.NewRtAttr(int(typ), v).Serialize())
	return m
}

// Str adds a NUL-terminated string attribute.
func (m *Message) Str(typ uint16, v string) *Message { return m.Bytes(typ, nl.ZeroTerminated(v)) }

// U8 adds a one-byte attribute.
func (m *Message) U8(typ uint16, v uint8) *Message { return m.Bytes(typ, nl.Uint8Attr(v)) }

// U32 adds an attribute in the host's byte order.
func (m *Message) U32(typ uint16, v uint32) *Message { return m.Bytes(typ, nl.Uint32Attr(v)) }

// BE32 adds a big-endian attribute.
func (m *Message) BE32(typ uint16, v uint32) *Message { return m.Bytes(typ, nl.BEUint32Attr(v)) }

// Flag adds a one-byte boolean attribute.
func (m *Message) Flag(typ uint16, v bool) *Message {
	if v {
		return m.U8(typ, 1)
	}
	return m.U8(typ, 0)
}

// Nest adds a nested attribute that contains whatever fn adds.
func (m *Message) Nest(typ uint16, fn func()) *Message {
	start := len(m.req.RawData)
	fn()
	nested := m.req.RawData[start:]
	m.req.RawData = m.req.RawData[:start]
	return m.Bytes(typ, nested)
}

// AppendTo appends the encoded request to b, with additional flags in its struct nlmsghdr.
func (m *Message) AppendTo(b []byte, flags uint16, seq uint32) []byte {
	req := m.req
	req.Flags |= flags
	req.Seq = seq
	b = append(b, req.Serialize()...)
	return append(b, make([]byte, align(len(b))-len(b))...)
}

// Attributes iterates over the types and values of the attributes in b. Unlike nl.ParseRouteAttr,
// it does not allocate, and does not panic if the last attribute lacks its padding.
func Attributes(b []byte) iter.Seq2[uint16, []byte] {
	const typeMask = 0x3fff // without NLA_F_NESTED and NLA_F_NET_BYTEORDER
	return func(yield func(uint16, []byte) bool) {
		for len(b) >= unix.SizeofNlAttr {
			n := int(binary.NativeEndian.Uint16(b))
			if n < unix.SizeofNlAttr || n > len(b) {
				return
			}
			if !yield(binary.NativeEndian.Uint16(b[2:])&typeMask, b[unix.SizeofNlAttr:n]) {
				return
			}
			b = b[min(align(n), len(b)):]
		}
	}
}

// Attribute returns the value of the first attribute of a type, or nil.
func Attribute(b []byte, typ uint16) []byte {
	for t, v := range Attributes(b) {
		if t == typ {
			return v
		}
	}
	return nil
}

// BE32 returns the value of a big-endian attribute, or 0 if it is too short.
func BE32(b []byte) uint32 {
	if len(b) < 4 {
		return 0
	}
	return binary.BigEndian.Uint32(b)
}

// Text returns the string before the first NUL in b.
func Text(b []byte) string { return unix.ByteSliceToString(b) }

// U32 returns the value of a host-order attribute, or 0 if it is too short.
func U32(b []byte) uint32 {
	if len(b) < 4 {
		return 0
	}
	return binary.NativeEndian.Uint32(b)
}

// U16 returns a 16-bit value in the host's byte order.
func U16(b []byte) uint16 { return binary.NativeEndian.Uint16(b) }

// U8 returns the value of a one-byte attribute, or 0 if it is empty.
func U8(v []byte) uint8 {
	if len(v) == 0 {
		return 0
	}
	return v[0]
}

// NetfilterSize is the size of the header that precedes the attributes in netfilter messages.
const NetfilterSize = nl.SizeofNfgenmsg

// Netfilter returns that header, a struct nfgenmsg (linux/netfilter/nfnetlink.h).
func Netfilter(family uint8, resource uint16) []byte {
	head := nl.Nfgenmsg{NfgenFamily: family, Version: unix.NFNETLINK_V0, ResId: nl.Swap16(resource)}
	return head.Serialize()
}

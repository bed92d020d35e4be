// Package netlink encodes, decodes and exchanges raw netlink(7) messages. It is used for batches,
// for notifications and for requests that github.com/vishvananda/netlink cannot make.
package netlink

import (
	"encoding/binary"
	"iter"

	"golang.org/x/sys/unix"
)

func align(n int) int { return (n + 3) &^ 3 }

// Message is the body of a netlink request under construction.
type Message struct {
	typ, flags uint16
	b          []byte
}

// Request starts a message. body is the fixed header of the protocol family.
func Request(typ, flags uint16, body []byte) *Message {
	return &Message{typ, flags, append(make([]byte, 0, 256), body...)}
}

// Bytes adds an attribute.
func (m *Message) Bytes(typ uint16, v []byte) *Message {
	m.b = binary.NativeEndian.AppendUint16(m.b, uint16(4+len(v)))
	m.b = binary.NativeEndian.AppendUint16(m.b, typ)
	m.b = append(m.b, v...)
	for len(m.b)%4 != 0 {
		m.b = append(m.b, 0)
	}
	return m
}

// Str adds a NUL-terminated string attribute.
func (m *Message) Str(typ uint16, v string) *Message { return m.Bytes(typ, append([]byte(v), 0)) }
func (m *Message) U8(typ uint16, v uint8) *Message   { return m.Bytes(typ, []byte{v}) }
func (m *Message) U32(typ uint16, v uint32) *Message {
	return m.Bytes(typ, binary.NativeEndian.AppendUint32(nil, v))
}

// BE32 adds a big-endian attribute. U32 uses the host's byte order.
func (m *Message) BE32(typ uint16, v uint32) *Message {
	return m.Bytes(typ, binary.BigEndian.AppendUint32(nil, v))
}

// Flag adds a one-byte boolean attribute.
func (m *Message) Flag(typ uint16, v bool) *Message {
	if v {
		return m.U8(typ, 1)
	}
	return m.U8(typ, 0)
}

// Nest adds a nested attribute that contains whatever fn adds.
func (m *Message) Nest(typ uint16, fn func()) *Message {
	start := len(m.b)
	m.b = binary.NativeEndian.AppendUint16(m.b, 0)
	m.b = binary.NativeEndian.AppendUint16(m.b, typ)
	fn()
	binary.NativeEndian.PutUint16(m.b[start:], uint16(len(m.b)-start))
	return m
}

// Raw appends bytes without an attribute header.
func (m *Message) Raw(b []byte) { m.b = append(m.b, b...) }

// AppendTo appends the encoded request to b, with additional flags in its struct nlmsghdr.
func (m *Message) AppendTo(b []byte, flags uint16, seq uint32) []byte {
	b = binary.NativeEndian.AppendUint32(b, uint32(unix.SizeofNlMsghdr+len(m.b)))
	b = binary.NativeEndian.AppendUint16(b, m.typ)
	b = binary.NativeEndian.AppendUint16(b, m.flags|flags|unix.NLM_F_REQUEST)
	b = binary.NativeEndian.AppendUint32(b, seq)
	b = binary.NativeEndian.AppendUint32(b, 0)
	b = append(b, m.b...)
	return append(b, make([]byte, align(len(b))-len(b))...)
}

// Attributes iterates over the types and values of the attributes in b.
func Attributes(b []byte) iter.Seq2[uint16, []byte] {
	return func(yield func(uint16, []byte) bool) {
		for len(b) >= 4 {
			n := int(binary.NativeEndian.Uint16(b))
			if n < 4 || n > len(b) {
				return
			}
			if !yield(binary.NativeEndian.Uint16(b[2:])&0x3fff, b[4:n]) {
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
func Text(b []byte) string {
	for i, c := range b {
		if c == 0 {
			return string(b[:i])
		}
	}
	return string(b)
}

// U32 returns the value of a host-order attribute, or 0 if it is too short.
func U32(b []byte) uint32 {
	if len(b) < 4 {
		return 0
	}
	return binary.NativeEndian.Uint32(b)
}

func U16(b []byte) uint16 { return binary.NativeEndian.Uint16(b) }

// U8 returns the value of a one-byte attribute, or 0 if it is empty.
func U8(v []byte) uint8 {
	if len(v) == 0 {
		return 0
	}
	return v[0]
}

// NetfilterSize is the size of the header that precedes the attributes in netfilter messages.
const NetfilterSize = 4

// Netfilter returns that header, a struct nfgenmsg (linux/netfilter/nfnetlink.h).
func Netfilter(family uint8, resource uint16) []byte {
	return binary.BigEndian.AppendUint16([]byte{family, unix.NFNETLINK_V0}, resource)
}

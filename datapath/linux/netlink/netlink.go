// Package netlink puts messages of netlink(7) together, takes them apart, and speaks with the
// kernel by them.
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

// Request starts a message. body is the family's header.
func Request(typ, flags uint16, body []byte) *Message {
	return &Message{typ, flags, append(make([]byte, 0, 256), body...)}
}

func (m *Message) Bytes(typ uint16, v []byte) *Message {
	m.b = binary.NativeEndian.AppendUint16(m.b, uint16(4+len(v)))
	m.b = binary.NativeEndian.AppendUint16(m.b, typ)
	m.b = append(m.b, v...)
	for len(m.b)%4 != 0 {
		m.b = append(m.b, 0)
	}
	return m
}

func (m *Message) Str(typ uint16, v string) *Message { return m.Bytes(typ, append([]byte(v), 0)) }
func (m *Message) U8(typ uint16, v uint8) *Message   { return m.Bytes(typ, []byte{v}) }
func (m *Message) U32(typ uint16, v uint32) *Message {
	return m.Bytes(typ, binary.NativeEndian.AppendUint32(nil, v))
}

func (m *Message) BE32(typ uint16, v uint32) *Message {
	return m.Bytes(typ, binary.BigEndian.AppendUint32(nil, v))
}

func (m *Message) Flag(typ uint16, v bool) *Message {
	if v {
		return m.U8(typ, 1)
	}
	return m.U8(typ, 0)
}

// Nest puts what fn adds inside an attribute.
func (m *Message) Nest(typ uint16, fn func()) *Message {
	start := len(m.b)
	m.b = binary.NativeEndian.AppendUint16(m.b, 0)
	m.b = binary.NativeEndian.AppendUint16(m.b, typ)
	fn()
	binary.NativeEndian.PutUint16(m.b[start:], uint16(len(m.b)-start))
	return m
}

// Raw adds a header inside an attribute.
func (m *Message) Raw(b []byte) { m.b = append(m.b, b...) }

// AppendTo adds a whole request to b: struct nlmsghdr (netlink(7)), with more flags, and the body.
func (m *Message) AppendTo(b []byte, flags uint16, seq uint32) []byte {
	b = binary.NativeEndian.AppendUint32(b, uint32(unix.SizeofNlMsghdr+len(m.b)))
	b = binary.NativeEndian.AppendUint16(b, m.typ)
	b = binary.NativeEndian.AppendUint16(b, m.flags|flags|unix.NLM_F_REQUEST)
	b = binary.NativeEndian.AppendUint32(b, seq)
	b = binary.NativeEndian.AppendUint32(b, 0)
	b = append(b, m.b...)
	return append(b, make([]byte, align(len(b))-len(b))...)
}

// Attributes are the attributes of a payload.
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

// Attribute is the value of the first attribute of a type, or nil.
func Attribute(b []byte, typ uint16) []byte {
	for t, v := range Attributes(b) {
		if t == typ {
			return v
		}
	}
	return nil
}

func BE32(b []byte) uint32 {
	if len(b) < 4 {
		return 0
	}
	return binary.BigEndian.Uint32(b)
}

func Text(b []byte) string {
	for i, c := range b {
		if c == 0 {
			return string(b[:i])
		}
	}
	return string(b)
}

func U32(b []byte) uint32 {
	if len(b) < 4 {
		return 0
	}
	return binary.NativeEndian.Uint32(b)
}

func U16(b []byte) uint16 { return binary.NativeEndian.Uint16(b) }

// On is the first byte of a one-byte attribute.
func On(v []byte) uint8 {
	if len(v) == 0 {
		return 0
	}
	return v[0]
}

// NetfilterSize is how many bytes come before the attributes in messages of netfilter's subsystems.
const NetfilterSize = 4

// Netfilter is what comes there: struct nfgenmsg (linux/netfilter/nfnetlink.h).
func Netfilter(family uint8, resource uint16) []byte {
	return binary.BigEndian.AppendUint16([]byte{family, unix.NFNETLINK_V0}, resource)
}

// Package punch chooses the path of WireGuard traffic between two nodes if either is behind NAT. A
// path starts relayed, becomes direct when hole punching succeeds, and returns to the relay when the
// direct path fails.
//
// It does no I/O. The caller passes in the time and the received messages, and sends the packets
// that it gets back. Each WireGuard device has its own NAT mapping, and therefore its own Path and
// Discovery.
package punch

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
)

// Magic starts every message, and includes the format's version. WireGuard ignores such packets,
// because its own start with a type from 1 to 4.
const Magic = 'h'<<24 | 'd'<<16 | 'p'<<8 | 1

// Kind is the type of a message.
type Kind uint8

const (
	Ping  Kind = iota + 1 // requests a Pong
	Pong                  // has the Ping's nonce and size, and the address that it came from
	Offer                 // lists the sender's candidate addresses; sent through the relay
)

// NAT is what a node has discovered about the NAT in front of one of its devices.
type NAT uint8

const (
	Unknown   NAT = iota // discovery has only just started
	NoNAT                // the node is reachable at its advertised address
	Cone                 // the outside port is the same for all destinations
	Symmetric            // the outside port depends on the destination
	Blocked              // no relay replies over UDP
)

// Sizes in bytes.
const (
	headerSize = 4 + 3 + 2*idSize + 2*8 + addrSize + 1
	idSize     = 16
	addrSize   = 16 + 2
	macSize    = 16

	// FullSize is the UDP payload of a WireGuard packet that carries 1280 bytes in VXLAN over IPv6.
	// A direct path is used only after it has carried a probe of this size in both directions.
	FullSize = 1392
)

// MaxLocal is the maximum number of local addresses in an Offer.
const MaxLocal = 8

// Message is a probe or an offer.
type Message struct {
	Kind     Kind
	Device   int // the sender's WireGuard device: 0 or 1
	From, To overlay.NodeID
	Nonce    uint64 // in an Offer, it identifies the round of hole punching
	Full     bool   // the message is padded to FullSize

	// Addr is the source address of the Ping in a Pong, and the sender's outside address in an Offer.
	Addr netip.AddrPort

	// The remaining fields are used only in an Offer.

	Ack   uint64 // the receiver's round, for whose addresses the sender has opened its NAT
	NAT   NAT
	Local []netip.AddrPort
}

var (
	errMalformed = errors.New("malformed path probe")
	errForged    = errors.New("path probe failed authentication")
)

// IsMessage reports whether a packet is a message, as opposed to WireGuard traffic.
func IsMessage(b []byte) bool { return len(b) >= 4 && binary.BigEndian.Uint32(b) == Magic }

// Marshal encodes m and authenticates it with the key that its two nodes share.
func (m Message) Marshal(key Key) []byte {
	b := binary.BigEndian.AppendUint32(make([]byte, 0, headerSize+macSize), Magic)
	b = append(b, byte(m.Kind), byte(m.Device), byte(m.NAT))
	b = appendID(b, m.From)
	b = appendID(b, m.To)
	b = binary.BigEndian.AppendUint64(b, m.Nonce)
	b = binary.BigEndian.AppendUint64(b, m.Ack)
	b = appendAddr(b, m.Addr)

	local := m.Local[:min(len(m.Local), MaxLocal)]
	b = append(b, byte(len(local)))
	for _, a := range local {
		b = appendAddr(b, a)
	}

	if m.Full {
		b = append(b, make([]byte, FullSize-macSize-len(b))...)
	}
	return append(b, key.mac(b)...)
}

// Parse authenticates and decodes a message for the node self. keyOf returns the key that self
// shares with another node, or false if that node is not a member.
func Parse(b []byte, self overlay.NodeID, keyOf func(overlay.NodeID) (Key, bool)) (Message, error) {
	if len(b) < headerSize+macSize || len(b) > FullSize || !IsMessage(b) {
		return Message{}, errMalformed
	}

	body, mac := b[:len(b)-macSize], b[len(b)-macSize:]
	rest := body[4:]
	next := func(n int) (field []byte) {
		field, rest = rest[:n], rest[n:]
		return field
	}

	m := Message{Full: len(b) == FullSize}
	m.Kind = Kind(next(1)[0])
	m.Device = int(next(1)[0])
	m.NAT = NAT(next(1)[0])
	m.From = overlay.NewID[overlay.NodeID]([idSize]byte(next(idSize)))
	m.To = overlay.NewID[overlay.NodeID]([idSize]byte(next(idSize)))
	if m.To != self || m.From == self { // two sites may use the same private addresses
		return Message{}, errForged
	}
	if key, ok := keyOf(m.From); !ok || !hmac.Equal(mac, key.mac(body)) {
		return Message{}, errForged
	}

	m.Nonce = binary.BigEndian.Uint64(next(8))
	m.Ack = binary.BigEndian.Uint64(next(8))
	m.Addr = parseAddr(next(addrSize))
	count := int(next(1)[0])
	inRange := m.Kind >= Ping && m.Kind <= Offer && m.Device <= 1 && m.NAT <= Blocked
	if !inRange || count > MaxLocal || len(rest) < count*addrSize {
		return Message{}, errMalformed
	}
	for range count {
		if a := parseAddr(next(addrSize)); a.IsValid() {
			m.Local = append(m.Local, a)
		}
	}
	return m, nil
}

// Reply returns the Pong for a Ping from an address, which is zero if the Ping was relayed. It is no
// larger than the Ping, so it cannot amplify an attack.
func (m Message) Reply(from netip.AddrPort) Message {
	return Message{
		Kind:   Pong,
		Device: m.Device,
		From:   m.To,
		To:     m.From,
		Nonce:  m.Nonce,
		Full:   m.Full,
		Addr:   from,
	}
}

func appendID(b []byte, id overlay.NodeID) []byte {
	var field [idSize]byte
	raw, _ := hex.DecodeString(string(id)) // a node ID is hexadecimal
	copy(field[:], raw)
	return append(b, field[:]...)
}

func appendAddr(b []byte, a netip.AddrPort) []byte {
	ip := a.Addr().As16()
	return binary.BigEndian.AppendUint16(append(b, ip[:]...), a.Port())
}

// parseAddr returns the zero value for an address that cannot be another host's, so that a peer
// cannot direct probes at loopback, link-local or multicast addresses.
func parseAddr(b []byte) netip.AddrPort {
	ip, port := netip.AddrFrom16([16]byte(b)).Unmap(), binary.BigEndian.Uint16(b[16:])
	if !ip.IsGlobalUnicast() || port == 0 {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(ip, port)
}

func (k Key) mac(b []byte) []byte {
	h := hmac.New(sha256.New, k[:])
	h.Write(b)
	return h.Sum(nil)[:macSize]
}

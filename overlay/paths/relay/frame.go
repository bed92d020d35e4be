package relay

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"math"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// A frame has a header of 20 bytes, followed by its payload:
//
//	kind (1) | service (1) | payload length (2, big-endian) | node ID (16)
//
// The node is the destination on the way to a relay, and the source on the way from it.
const (
	idSize     = 16
	headerSize = 4 + idSize

	// MaxDatagram is the size of the largest datagram, in bytes.
	MaxDatagram = math.MaxUint16
)

// kind is the type of a frame.
type kind uint8

const (
	kindHeartbeat kind = iota + 1
	kindDatagram
	kindNoRoute // the relay has no working session with the node
	kindOpen    // starts a stream, and confirms it; the payload is the other hop's round-trip time
)

// rawID is a node ID in binary form.
type rawID [idSize]byte

// parseID returns the binary form of a node ID. It reports false if id is malformed.
func parseID(id overlay.NodeID) (raw rawID, ok bool) {
	if len(id) != 2*idSize {
		return raw, false
	}
	_, err := hex.Decode(raw[:], []byte(id))
	return raw, err == nil
}

func (r rawID) id() overlay.NodeID { return overlay.NewID[overlay.NodeID](r) }

// frame is the unit of the protocol between a node and a relay.
type frame struct {
	kind    kind
	service Service
	node    rawID
	payload []byte // at most MaxDatagram bytes
}

// appendTo appends the encoded frame to b.
func (f frame) appendTo(b []byte) []byte {
	b = append(b, byte(f.kind), byte(f.service))
	b = binary.BigEndian.AppendUint16(b, uint16(len(f.payload)))
	b = append(b, f.node[:]...)
	return append(b, f.payload...)
}

// frameReader parses frames. It reads nothing beyond the end of a frame.
type frameReader struct {
	r      io.Reader
	header [headerSize]byte
	buf    []byte
}

// next returns the next frame. Its payload is valid until the following call.
func (r *frameReader) next() (f frame, err error) {
	if _, err := io.ReadFull(r.r, r.header[:]); err != nil {
		return f, err
	}
	f = frame{kind: kind(r.header[0]), service: Service(r.header[1]), node: rawID(r.header[4:])}
	if f.kind < kindHeartbeat || f.kind > kindOpen {
		return frame{}, fmt.Errorf("invalid relay frame: unknown kind %d", f.kind)
	}

	size := int(binary.BigEndian.Uint16(r.header[2:]))
	r.buf = slices.Grow(r.buf[:0], size)[:size]
	if _, err := io.ReadFull(r.r, r.buf); err != nil {
		return frame{}, fmt.Errorf("truncated relay frame: %w", err)
	}
	f.payload = r.buf
	return f, nil
}

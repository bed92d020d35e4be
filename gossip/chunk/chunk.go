// Package chunk splits a message into packets that need no IP fragmentation, and reassembles it
// within limits on memory and time. See docs/dev/decisions/0091-pushes-in-chunks.md.
package chunk

import (
	"encoding/binary"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// A packet consists of the marker, the flags, the index and the count (one byte each), the message's
// ID (8 bytes, big-endian), the sender's node ID (32 bytes of text), and the data.
const (
	marker   = 0x01 // every other packet is a JSON object
	flagPoll = 0x01

	senderOffset = 12
	// HeaderSize is the number of bytes that a packet has in addition to its data.
	HeaderSize = senderOffset + 32

	// MaxCount is the largest number of chunks in a message.
	MaxCount = 64
	maxData  = 1280
)

// Chunk is one packet of a message.
type Chunk struct {
	From         overlay.NodeID
	ID           uint64 // the same in all chunks of a message, and in all attempts to send it
	Index, Count int
	Poll         bool // asks the receiver which chunks it lacks
	Data         []byte
}

// Set is a set of chunks. Bit i stands for the chunk with index i.
type Set uint64

// All returns the set of all chunks of a message that has count of them.
func All(count int) Set { return 1<<count - 1 }

// Has reports whether the set contains a chunk.
func (s Set) Has(index int) bool { return s>>index&1 == 1 }

// Split returns the data of a message's chunks, for packets of at most packetSize bytes. It returns
// nil if that takes more than MaxCount.
func Split(message []byte, packetSize int) [][]byte {
	size := min(packetSize-HeaderSize, maxData)
	if len(message) > MaxCount*size {
		return nil
	}
	return slices.Collect(slices.Chunk(message, size))
}

// Encode returns the chunk as a packet.
func (c Chunk) Encode() []byte {
	var flags byte
	if c.Poll {
		flags = flagPoll
	}

	packet := make([]byte, 0, HeaderSize+len(c.Data))
	packet = append(packet, marker, flags, byte(c.Index), byte(c.Count))
	packet = binary.BigEndian.AppendUint64(packet, c.ID)
	packet = append(packet, c.From...)
	return append(packet, c.Data...)
}

// Is reports whether a packet is meant to be a chunk.
func Is(packet []byte) bool { return len(packet) > 0 && packet[0] == marker }

// Decode parses a packet. The chunk's data is part of the packet. Unknown flags are ignored.
func Decode(packet []byte) (Chunk, error) {
	if !Is(packet) || len(packet) <= HeaderSize || len(packet) > HeaderSize+maxData {
		return Chunk{}, overlay.Errorf(overlay.Invalid, "gossip chunk: malformed packet of %d bytes", len(packet))
	}

	c := Chunk{
		Poll:  packet[1]&flagPoll != 0,
		Index: int(packet[2]),
		Count: int(packet[3]),
		ID:    binary.BigEndian.Uint64(packet[4:]),
		From:  overlay.NodeID(packet[senderOffset:HeaderSize]),
		Data:  packet[HeaderSize:],
	}
	if !overlay.ValidID(string(c.From)) {
		return Chunk{}, overlay.Errorf(overlay.Invalid, "gossip chunk: invalid sender ID")
	}
	if c.Index >= c.Count || c.Count > MaxCount {
		return Chunk{}, overlay.Errorf(overlay.Invalid,
			"gossip chunk: invalid index %d of %d; a message has at most %d chunks", c.Index, c.Count, MaxCount)
	}
	return c, nil
}

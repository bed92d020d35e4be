package gossip

import "io"

// The wire format is exported for the simulated peers of the scale test, in cmd/heddle-peers/simpeers. They
// answer frames without running a Node, so a change to the protocol may need a change there.
type (
	// Frame is a message between two nodes.
	Frame = frame
	// Part is the section of a frame about one network.
	Part = part
	// Batch holds one owner's records in a part.
	Batch = batch
	// Record is a signed endpoint record in a batch.
	Record = record
)

// Values in a frame, and the ALPN protocols of the streams.
const (
	FrameVersion = frameVersion

	KindPush  = kindPush
	KindAck   = kindAck
	KindLack  = kindLack
	KindNodes = kindNodes
	KindAsk   = kindAsk
	KindGive  = kindGive

	ScopeAll = scopeAll

	ALPNGossip = alpnGossip
	ALPNSync   = alpnSync
)

// DecodeFrame parses the frame in a packet.
func DecodeFrame(packet []byte) (Frame, error) { return decode(packet) }

// ReadFrame reads a frame from a stream.
func ReadFrame(r io.Reader) (Frame, error) { return receive(r) }

// WriteFrame writes a frame to a stream.
func WriteFrame(w io.Writer, f Frame) error { return send(w, f) }

package gossip

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"io"

	"github.com/heddle-net/heddle/gossip/chunk"
	"github.com/heddle-net/heddle/gossip/table"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

// frameVersion is the version of every frame (format "gossip").
const frameVersion = 1

// Frame kinds. A packet contains one frame, and a stream a sequence of them.
const (
	kindPush = "push" // one owner's records in one network; must be acknowledged
	kindAck  = "ack"  // acknowledges a push
	kindLack = "lack" // lists the chunks of a push that have not arrived
	// kindNodes carries node records and removals. It is acknowledged if it has an ID, even if it
	// is empty.
	kindNodes = "nodes"
	kindAsk   = "ask"  // starts an exchange with the sender's digests
	kindGive  = "give" // the records that the peer lacks
)

const (
	maxFrame       = 8 << 20   // bytes per frame on a stream; an ask takes about 800 per network
	largeFrame     = 256 << 10 // bytes; larger frames are read one at a time per peer
	maxRecordBytes = 1 << 20   // bytes of endpoint records per frame
	maxNodeBytes   = 4 << 20   // bytes of node records per frame
	// maxPushPacket is the size of the largest push, excluding its ID, that is sent as a packet to
	// a peer that does not support chunks.
	maxPushPacket = 1300

	// minElementSize is the minimum average number of bytes per JSON element in a frame, estimated
	// by counting commas. Without it, a frame of empty elements would take fifty times its size
	// when decoded.
	minElementSize = 16
)

// frame is a message between two nodes.
type frame struct {
	V    int            `json:"v"`
	Kind string         `json:"kind"`
	From overlay.NodeID `json:"from"`
	// ID matches a push with its acknowledgement.
	ID       uint64         `json:"id,omitempty"`
	Hello    *overlay.Hello `json:"hello,omitempty"`
	Networks []part         `json:"networks,omitempty"`
	// NodeNumbers is, in an ask, the number of each node record that the sender has.
	NodeNumbers map[overlay.NodeID]uint64 `json:"held,omitempty"`
	// SelfDigest is, in an ask, the digest of the sender's own node record.
	SelfDigest string               `json:"said,omitempty"`
	Nodes      []overlay.SignedNode `json:"nodes,omitempty"`
	Removals   []overlay.Signed     `json:"removals,omitempty"`
	// More means, in an ask, that the sender will ask again while records remain; every build sets
	// it. In a give, it means that records remain.
	More bool `json:"more,omitempty"`
	// Compare, in a packet of kindNodes, requests a checksum with this scope. The acknowledgement
	// returns it in Sum, salted with ID.
	Compare string `json:"compare,omitempty"`
	Sum     uint64 `json:"sum,omitempty"`
	// Lacks is the content of kindLack.
	Lacks chunk.Set `json:"lacks,omitempty"`
	// Way marks a route probe or its acknowledgement. If Through is set, that node passes it on to To.
	Way     pair.Way       `json:"way,omitempty"`
	Through overlay.NodeID `json:"through,omitempty"`
	To      overlay.NodeID `json:"to,omitempty"`
}

// part is the section of a frame about one network.
type part struct {
	Network overlay.NetworkID `json:"network"`
	Digest  table.Digest      `json:"digest,omitempty"`
	Lease   *overlay.Signed   `json:"lease,omitempty"` // in an ask: proves that the sender participates
	Batches []batch           `json:"batches,omitempty"`
}

// batch is the wire form of a table.Batch.
//
// UpTo is not signed, and every build sends it for each owner whose records it relays. It is
// authoritative only if it comes from the owner on an authenticated stream. From any other node,
// including a build that trusts it from everyone, it only reduces what this node requests from
// third nodes. See package table.
type batch struct {
	Owner   overlay.NodeID   `json:"owner"`
	UpTo    overlay.Version  `json:"upTo,omitzero"`
	Leases  []overlay.Signed `json:"leases"`
	Records []record         `json:"records"`

	wasVerified bool // the records are from the journal and intact; never set by a peer
}

// record is a signed endpoint record in a batch.
type record struct {
	overlay.Signed
	Lease int `json:"lease"` // index into batch.Leases
}

// encodeBatch converts claims to wire form. A lease that several claims share is sent once.
func encodeBatch(b table.Batch, trust overlay.Trust) batch {
	out := batch{Owner: b.Owner, UpTo: b.UpTo}
	indexByDigest := map[string]int{} // into out.Leases
	for i, c := range b.Claims {
		if i > 0 && bytes.Equal(c.Lease.Sig, b.Claims[i-1].Lease.Sig) {
			out.Records = append(out.Records, record{Signed: c.Signed, Lease: out.Records[i-1].Lease})
			continue
		}

		lease := trust.CurrentLease(c.Lease, c.Record.Network, c.Record.Owner)
		digest := lease.Digest()
		index, ok := indexByDigest[digest]
		if !ok {
			index = len(out.Leases)
			indexByDigest[digest] = index
			out.Leases = append(out.Leases, lease)
		}
		out.Records = append(out.Records, record{Signed: c.Signed, Lease: index})
	}
	return out
}

// wireSize estimates the number of bytes that a signed statement takes in a frame.
func wireSize(s overlay.Signed) int { return 4*len(s.Body)/3 + 256 }

// truncateBatch truncates a batch to fit in *budget bytes, and subtracts its size from *budget.
func truncateBatch(b table.Batch, budget *int) (truncated table.Batch, complete bool) {
	var previousLease []byte
	for i, c := range b.Claims {
		need := wireSize(c.Signed)
		if !bytes.Equal(c.Lease.Sig, previousLease) {
			need += wireSize(c.Lease)
		}
		previousLease = c.Lease.Sig

		*budget -= need
		if *budget >= 0 {
			continue
		}
		if i == 0 {
			return table.Batch{}, false
		}
		return b.First(i), false
	}
	return b, true
}

// decode parses a frame. It rejects unknown versions.
func decode(b []byte) (frame, error) {
	var f frame
	if n := bytes.Count(b, []byte(",")); n > 64+len(b)/minElementSize {
		return f, overlay.Errorf(overlay.Exhausted,
			"gossip frame: too many elements (%d in %d bytes); at most one per %d bytes is allowed",
			n, len(b), minElementSize)
	}

	if err := json.Unmarshal(b, &f); err != nil {
		return f, overlay.Errorf(overlay.Invalid, "gossip frame: %w", err)
	}
	if err := overlay.CheckVersion("gossip", f.V); err != nil {
		return f, err
	}
	if !overlay.ValidID(string(f.From)) {
		return f, overlay.Errorf(overlay.Invalid, "gossip frame: invalid sender ID")
	}
	return f, nil
}

// send writes a length-prefixed frame to a stream.
func send(w io.Writer, f frame) error {
	f.V = frameVersion
	b, err := json.Marshal(f)
	if err != nil {
		return err
	}
	return sendBytes(w, b)
}

// sendBytes is send for a frame that is already encoded.
func sendBytes(w io.Writer, b []byte) error {
	header := binary.BigEndian.AppendUint32(nil, uint32(len(b)))
	_, err := w.Write(append(header, b...))
	return err
}

// sendAndReceive writes a frame to a stream and reads the response.
func sendAndReceive(conn io.ReadWriter, f frame) (frame, error) {
	if err := send(conn, f); err != nil {
		return frame{}, err
	}
	return receive(conn)
}

// receive reads a frame from a stream.
func receive(r io.Reader) (frame, error) { return receiveLimited(r, nil) }

// receiveLimited reads a frame. If largeReads is not nil, it is a semaphore that is held while a
// large frame is read.
func receiveLimited(r io.Reader, largeReads chan struct{}) (frame, error) {
	var header [4]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return frame{}, err
	}
	length := binary.BigEndian.Uint32(header[:])
	if length > maxFrame {
		return frame{}, overlay.Errorf(overlay.Exhausted,
			"gossip frame: too large (%d bytes); at most %d are allowed", length, maxFrame)
	}

	if length > largeFrame && largeReads != nil {
		largeReads <- struct{}{} // the current holder is bounded by its deadline
		defer func() { <-largeReads }()
	}

	// The buffer grows with the data received, not with the claimed length. It also doubles,
	// whereas io.ReadAll leaves five times the size of 10,000 records as garbage.
	var body bytes.Buffer
	if _, err := body.ReadFrom(io.LimitReader(r, int64(length))); err != nil {
		return frame{}, err
	}
	return decode(body.Bytes())
}

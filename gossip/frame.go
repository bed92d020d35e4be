package gossip

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"io"

	"github.com/heddle-net/heddle/gossip/table"
	"github.com/heddle-net/heddle/overlay"
)

// version is the version of every frame (format "gossip").
const version = 1

// Kinds of frame. A packet is one frame; on a stream frames follow each other.
const (
	kindPush = "push" // records of one owner in one network, to be acknowledged
	kindAck  = "ack"  // answers a push
	// node records and removals; acknowledged if it has an ID, also with nothing in it
	kindNodes = "nodes"
	kindAsk   = "ask"  // begins an exchange: what the sender holds
	kindGive  = "give" // what the other lacks
)

const (
	maxFrame   = 8 << 20   // bytes on a stream: an ask has some 800 for each network
	largeFrame = 256 << 10 // bytes; of one node one such frame at a time is read
	maxGive    = 1 << 20   // bytes of records that are given at a time
	maxNodes   = 4 << 20   // bytes of node records that are given at a time
	// bytes of a push, without its number, that goes as a packet; larger ones go as a stream
	maxPush = 1300

	// minPart is how many bytes of a frame there are at least to each of its parts, as commas
	// count them. Without it a frame of nothing but commas would take fifty times its size
	// when it is decoded.
	minPart = 16
)

// frame is anything that nodes say to each other.
type frame struct {
	V    int            `json:"v"`
	Kind string         `json:"kind"`
	From overlay.NodeID `json:"from"`
	// of a push, and of its acknowledgement
	ID       uint64                    `json:"id,omitempty"`
	Hello    *overlay.Hello            `json:"hello,omitempty"`
	Networks []part                    `json:"networks,omitempty"`
	Held     map[overlay.NodeID]uint64 `json:"held,omitempty"` // node records by number, in an ask
	// what the sender's own node record is known by, in an ask
	Said     string               `json:"said,omitempty"`
	Nodes    []overlay.SignedNode `json:"nodes,omitempty"`
	Removals []overlay.Signed     `json:"removals,omitempty"`
	// in an ask: its sender asks again while there is more, as every build does; in
	// a give: there is
	More bool `json:"more,omitempty"`
}

// part is what a frame says of one network.
type part struct {
	Network overlay.NetworkID `json:"network"`
	Digest  table.Digest      `json:"digest,omitempty"`
	Lease   *overlay.Signed   `json:"lease,omitempty"` // the sender's, in an ask: it takes part
	Batches []batch           `json:"batches,omitempty"`
}

// batch is a table.Batch as it travels: each record with the place of its lease.
//
// UpTo is signed by nobody, and every build says it of each owner whose records it gives. The
// owner's own counts, on a stream that proves its key. What any other node says, also one of a
// build that believes it of everybody, makes this one ask third nodes for less, and nothing
// else: see table.
type batch struct {
	Owner   overlay.NodeID   `json:"owner"`
	UpTo    overlay.Version  `json:"upTo,omitzero"`
	Leases  []overlay.Signed `json:"leases"`
	Records []record         `json:"records"`
}

type record struct {
	overlay.Signed
	Lease int `json:"lease"` // index in the batch's leases
}

// encodeBatch makes the wire form of claims; a lease that several have travels once.
func encodeBatch(b table.Batch, trust overlay.Trust) batch {
	out := batch{Owner: b.Owner, UpTo: b.UpTo}
	at := map[string]int{}
	for n, c := range b.Claims {
		if n > 0 && bytes.Equal(c.Lease.Sig, b.Claims[n-1].Lease.Sig) {
			out.Records = append(out.Records, record{c.Signed, out.Records[n-1].Lease})
			continue
		}
		lease := trust.CurrentLease(c.Lease, c.Record.Network, c.Record.Owner)
		d := lease.Digest()
		i, ok := at[d]
		if !ok {
			i = len(out.Leases)
			at[d] = i
			out.Leases = append(out.Leases, lease)
		}
		out.Records = append(out.Records, record{c.Signed, i})
	}
	return out
}

// size is what a statement has in a frame, in bytes: as JSON, with its signature.
func size(s overlay.Signed) int { return 4*len(s.Body)/3 + 256 }

// cutBatch cuts a batch to what there is room for, in bytes, of which it takes that away.
func cutBatch(b table.Batch, room *int) (cut table.Batch, whole bool) {
	var lease []byte
	for i, c := range b.Claims {
		need := size(c.Signed)
		if !bytes.Equal(c.Lease.Sig, lease) {
			need += size(c.Lease)
		}
		lease = c.Lease.Sig
		if *room -= need; *room >= 0 {
			continue
		}
		if i == 0 {
			return table.Batch{}, false
		}
		return b.First(i), false
	}
	return b, true
}

// decode reads a frame and refuses unknown versions by name.
func decode(b []byte) (frame, error) {
	var f frame
	if n := bytes.Count(b, []byte(",")); n > 64+len(b)/minPart {
		return f, overlay.Errorf(overlay.Exhausted,
			"gossip frame: %d parts in %d bytes; at most one in %d is taken in", n, len(b), minPart)
	}
	if err := json.Unmarshal(b, &f); err != nil {
		return f, overlay.Errorf(overlay.Invalid, "gossip frame: %w", err)
	}
	if err := overlay.CheckVersion("gossip", f.V); err != nil {
		return f, err
	}
	if !overlay.ValidID(string(f.From)) {
		return f, overlay.Errorf(overlay.Invalid, "gossip frame: malformed")
	}
	return f, nil
}

// send writes a frame to a stream behind its length.
func send(w io.Writer, f frame) error {
	f.V = version
	b, err := json.Marshal(f)
	if err != nil {
		return err
	}
	return sendBytes(w, b)
}

// sendBytes writes a frame that is encoded already.
func sendBytes(w io.Writer, b []byte) error {
	_, err := w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(b))), b...))
	return err
}

// receive reads a frame from a stream.
func receive(r io.Reader) (frame, error) { return receiveInTurn(r, nil) }

// receiveInTurn reads a frame, a large one when there is room in turn, if that is not nil.
func receiveInTurn(r io.Reader, turn chan struct{}) (frame, error) {
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return frame{}, err
	}
	n := binary.BigEndian.Uint32(head[:])
	if n > maxFrame {
		return frame{}, overlay.Errorf(overlay.Exhausted,
			"gossip frame: %d bytes; at most %d are taken in", n, maxFrame)
	}
	if n > largeFrame && turn != nil {
		turn <- struct{}{} // whoever is before has until its deadline
		defer func() { <-turn }()
	}
	// It grows with what arrives, not with what is claimed, and by doubling: of 10,000 records
	// io.ReadAll leaves five times their size behind.
	var b bytes.Buffer
	if _, err := b.ReadFrom(io.LimitReader(r, int64(n))); err != nil {
		return frame{}, err
	}
	return decode(b.Bytes())
}

package simpeers

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"io"
	"net/netip"
	"slices"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/heddle-net/heddle/gossip"
	"github.com/heddle-net/heddle/overlay"
)

// This file answers hashicorp/memberlist's protocol. The library itself would keep a list of all
// members for each peer, and make the peers probe each other.

// Message types, from memberlist's net.go.
const (
	pingMsg         = 0
	indirectPingMsg = 1
	ackMsg          = 2
	suspectMsg      = 3
	aliveMsg        = 4
	deadMsg         = 5
	pushPullMsg     = 6
	compoundMsg     = 7
	userMsg         = 8
	encryptMsg      = 10
	hasCRCMsg       = 12
	hasLabelMsg     = 244
)

const (
	stateAlive        = 0
	encryptionVersion = 1 // without padding
	maxPacket         = 9216
	maxStreamMessage  = 8 << 20
)

// The messages have only the fields that the peers use.
type (
	probe struct { // a ping or its acknowledgement
		SeqNo uint32
		Node  string `codec:",omitempty"`
	}
	accusation struct { // says that a node is suspect or dead
		Incarnation uint32
		Node        string
	}
	pushPullHeader struct{ Nodes int }

	// memberState is an alive message, which has Node, or an entry of a state exchange, which has Name.
	memberState struct {
		Node, Name      string `codec:",omitempty"`
		Incarnation     uint32
		Addr, Meta, Vsn []byte
		Port            uint16
		State           int
	}
)

var msgpack codec.MsgpackHandle

func encodeMessage(kind byte, values ...any) []byte {
	out := bytes.NewBuffer([]byte{kind})
	encoder := codec.NewEncoder(out, &msgpack)
	for _, v := range values {
		_ = encoder.Encode(v) // cannot fail
	}
	return out.Bytes()
}

// packetCipher encrypts with the cluster's gossip key. It does not follow a key rotation.
type packetCipher struct {
	aead  cipher.AEAD
	label []byte
}

func newPacketCipher(key []byte, label string) (packetCipher, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return packetCipher{}, err
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	return packetCipher{aead: aead, label: []byte(label)}, err
}

// labelHeader starts every packet, and every stream in the direction that it was opened.
func (c packetCipher) labelHeader() []byte {
	return append([]byte{hasLabelMsg, byte(len(c.label))}, c.label...)
}

// seal encrypts a message. A stream's header is authenticated with it; a packet has none.
func (c packetCipher) seal(header, message []byte) []byte {
	return c.aead.Seal([]byte{encryptionVersion}, nil, message, slices.Concat(header, c.label))
}

func (c packetCipher) open(header, sealed []byte) ([]byte, error) {
	if len(sealed) == 0 || sealed[0] != encryptionVersion {
		return nil, errors.New("unknown encryption version")
	}
	return c.aead.Open(nil, nil, sealed[1:], slices.Concat(header, c.label))
}

// send sends a message as a packet, which may be lost.
func (s *Peers) send(from *peer, to netip.AddrPort, message []byte) {
	_, _ = from.udp.WriteToUDPAddrPort(append(s.cipher.labelHeader(), s.cipher.seal(nil, message)...), to)
}

// readPackets answers the packets that a peer receives.
func (s *Peers) readPackets(p *peer) {
	buf := make([]byte, maxPacket)
	for {
		n, from, err := p.udp.ReadFromUDPAddrPort(buf)
		if err != nil {
			return
		}
		sealed := bytes.TrimPrefix(buf[:n], s.cipher.labelHeader())
		if message, err := s.cipher.open(nil, sealed); err == nil {
			s.handleMessage(p, from, message)
		}
	}
}

func (s *Peers) handleMessage(p *peer, from netip.AddrPort, message []byte) {
	if len(message) == 0 {
		return
	}

	body := message[1:]
	switch message[0] {
	case hasCRCMsg:
		s.handleMessage(p, from, body[min(4, len(body)):])
	case compoundMsg:
		for _, part := range splitCompound(body) {
			s.handleMessage(p, from, part)
		}
	case pingMsg, indirectPingMsg: // no node is down
		var ping probe
		if codec.NewDecoderBytes(body, &msgpack).Decode(&ping) == nil {
			s.send(p, from, encodeMessage(ackMsg, probe{SeqNo: ping.SeqNo}))
		}
	case suspectMsg, deadMsg:
		var a accusation
		if codec.NewDecoderBytes(body, &msgpack).Decode(&a) == nil {
			s.refute(a, from)
		}
	case userMsg:
		s.handlePacket(p, from, body)
	}
}

// splitCompound returns the messages of a compound message: a count, their lengths, and the messages.
func splitCompound(b []byte) (messages [][]byte) {
	if len(b) == 0 || len(b) < 1+2*int(b[0]) {
		return nil
	}

	lengths, rest := b[1:1+2*int(b[0])], b[1+2*int(b[0]):]
	for length := range slices.Chunk(lengths, 2) {
		n := int(binary.BigEndian.Uint16(length))
		if n > len(rest) {
			break
		}
		messages, rest = append(messages, rest[:n]), rest[n:]
	}
	return messages
}

// refute answers an accusation of any peer, as that peer would once the message had reached it.
func (s *Peers) refute(a accusation, accuser netip.AddrPort) {
	s.mu.Lock()
	accused := s.byID[overlay.NodeID(a.Node)]
	if accused != nil {
		accused.incarnation = max(accused.incarnation, a.Incarnation+1)
	}
	s.mu.Unlock()

	if accused != nil {
		s.sendAlive(accused, accuser)
	}
}

func (s *Peers) sendAlive(p *peer, to netip.AddrPort) {
	s.mu.Lock()
	state := p.memberState()
	s.mu.Unlock()
	s.send(p, to, encodeMessage(aliveMsg, state))
}

// memberState describes the peer to memberlist. The caller must hold mu.
func (p *peer) memberState() memberState {
	return memberState{
		Node: string(p.Node), Name: string(p.Node), Incarnation: p.incarnation,
		Addr: p.at.Addr().AsSlice(), Port: p.at.Port(),
		Meta: binary.BigEndian.AppendUint64([]byte{gossip.FrameVersion}, 1), // the node record's number
		Vsn:  []byte{1, 5, 2, 0, 0, 0},                                      // memberlist's default versions
	}
}

// serveMemberlist answers a ping or a state exchange on a stream.
func (s *Peers) serveMemberlist(conn io.ReadWriter) error {
	message, err := s.readStreamMessage(conn)
	if err != nil || len(message) == 0 {
		return err
	}

	var reply []byte
	decoder := codec.NewDecoderBytes(message[1:], &msgpack)
	if message[0] == pushPullMsg {
		reply, err = s.exchangeMembers(decoder)
	} else {
		var ping probe
		err = decoder.Decode(&ping)
		reply = encodeMessage(ackMsg, probe{SeqNo: ping.SeqNo})
	}
	if err != nil {
		return err
	}

	header := binary.BigEndian.AppendUint32([]byte{encryptMsg}, uint32(1+len(reply)+s.cipher.aead.Overhead()))
	_, err = conn.Write(append(header, s.cipher.seal(header, reply)...))
	return err
}

// readStreamMessage reads the label, and then a message with its type and length.
func (s *Peers) readStreamMessage(r io.Reader) ([]byte, error) {
	labelSize := len(s.cipher.labelHeader())
	start := make([]byte, labelSize+5)
	if _, err := io.ReadFull(r, start); err != nil {
		return nil, err
	}
	header := start[labelSize:]
	length := binary.BigEndian.Uint32(header[1:])
	if header[0] != encryptMsg || length > maxStreamMessage {
		return nil, errors.New("the stream does not start with an encrypted message")
	}

	sealed := make([]byte, length)
	if _, err := io.ReadFull(r, sealed); err != nil {
		return nil, err
	}
	return s.cipher.open(header, sealed)
}

// exchangeMembers learns the daemons from a state exchange, and returns the list of all members.
func (s *Peers) exchangeMembers(theirs *codec.Decoder) (reply []byte, err error) {
	var header pushPullHeader
	if err := theirs.Decode(&header); err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for range header.Nodes {
		var m memberState
		if err := theirs.Decode(&m); err != nil {
			return nil, err
		}
		isDaemon := s.byID[overlay.NodeID(m.Name)] == nil
		if isDaemon && m.State == stateAlive && m.Incarnation >= s.members[m.Name].Incarnation {
			s.members[m.Name] = m
		}
	}

	ours := []any{pushPullHeader{Nodes: len(s.members) + len(s.all)}}
	for _, m := range s.members {
		ours = append(ours, m)
	}
	for _, p := range s.all {
		ours = append(ours, p.memberState())
	}
	return encodeMessage(pushPullMsg, ours...), nil
}

package simpeers

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/gossip"
	"github.com/heddle-net/heddle/gossip/chunk"
	"github.com/heddle-net/heddle/overlay"
)

const (
	streamTimeout  = 30 * time.Second
	requestTimeout = 30 * time.Second
	firstRetry     = 15 * time.Millisecond // it doubles up to a second
)

// handlePacket answers a frame that arrived as a packet.
func (s *Peers) handlePacket(p *peer, from netip.AddrPort, packet []byte) {
	if c, err := chunk.Decode(packet); err == nil {
		s.handleChunk(p, from, c)
		return
	}

	f, err := gossip.DecodeFrame(packet)
	switch {
	case err != nil:
		slog.Warn("failed to decode a packet", "from", from, "err", err)
	case f.Through != "": // the peers are not relays
	case f.Kind == gossip.KindAck:
		s.finishRequest(f.ID)
	default:
		s.merge(p, f, "")
		if f.ID != 0 {
			s.sendPacket(p, from, s.acknowledgement(p, f))
		}
	}
}

// handleChunk answers a part of a large push. Each peer handles one packet at a time.
func (s *Peers) handleChunk(p *peer, from netip.AddrPort, c chunk.Chunk) {
	result := p.assembler.Add(c, true)
	if result.Message != nil {
		f, err := gossip.DecodeFrame(result.Message)
		if err != nil {
			slog.Warn("failed to decode a push", "from", from, "err", err)
			return
		}
		s.merge(p, f, "")
	} else if !c.Poll {
		return
	}

	reply := gossip.Frame{Kind: gossip.KindAck, ID: c.ID, Lacks: result.Lacks}
	if result.Lacks != 0 {
		reply.Kind = gossip.KindLack
	}
	s.sendPacket(p, from, reply)
}

func (s *Peers) acknowledgement(p *peer, f gossip.Frame) gossip.Frame {
	ack := gossip.Frame{Kind: gossip.KindAck, From: p.Node, ID: f.ID, Way: f.Way}
	if f.Compare != "" {
		ack.Sum = s.checksum(p, f)
	}
	return ack
}

func (s *Peers) sendPacket(from *peer, to netip.AddrPort, f gossip.Frame) {
	f.V, f.From = gossip.FrameVersion, from.Node
	packet, _ := json.Marshal(f) // cannot fail
	s.send(from, to, append([]byte{userMsg}, packet...))
}

// request repeats a packet until the daemon acknowledges it.
func (s *Peers) request(ctx context.Context, from *peer, to overlay.Node, f gossip.Frame) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	f.ID = rand.Uint64()
	acknowledged := make(chan struct{})
	s.mu.Lock()
	s.requests[f.ID] = acknowledged
	s.mu.Unlock()
	defer s.finishRequest(f.ID)

	for wait := firstRetry; ; wait = min(2*wait, time.Second) {
		s.sendPacket(from, to.Gossip, f)
		select {
		case <-acknowledged:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("node %s did not acknowledge a %s: %w", to.Name, f.Kind, ctx.Err())
		case <-time.After(wait):
		}
	}
}

func (s *Peers) finishRequest(id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if acknowledged := s.requests[id]; acknowledged != nil {
		close(acknowledged)
		delete(s.requests, id)
	}
}

// sendStream sends a frame on a new stream, and waits until the daemon has merged it. It may close the
// stream without an acknowledgement if the kernel takes long.
func (p *peer) sendStream(ctx context.Context, to overlay.Node, f gossip.Frame) error {
	dialer := tls.Dialer{Config: p.credentials.PeerClient(to.ID, gossip.ALPNSync)}
	conn, err := dialer.DialContext(ctx, "tcp", to.Gossip.String())
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(streamTimeout))

	f.From, f.ID = p.Node, rand.Uint64()
	if err := gossip.WriteFrame(conn, f); err != nil {
		return err
	}
	if _, err := gossip.ReadFrame(conn); err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("node %s did not acknowledge a stream: %w", to.Name, err)
	}
	return nil
}

// acceptStreams serves the streams to all peers.
func (s *Peers) acceptStreams(listener *net.TCPListener) {
	for {
		conn, err := listener.AcceptTCP()
		if err != nil {
			slog.Error("failed to accept a stream", "err", err)
			return
		}
		go func() {
			defer conn.Close()
			if err := s.serveStream(conn); err != nil {
				slog.Warn("failed to serve a stream", "from", conn.RemoteAddr(), "err", err)
			}
		}()
	}
}

// serveStream answers a stream as the peer whose address it was sent to.
func (s *Peers) serveStream(tcp *net.TCPConn) error {
	to := tcp.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
	s.mu.Lock()
	p := s.byAddr[to]
	s.mu.Unlock()
	if p == nil {
		return fmt.Errorf("no peer has the address %s yet", to)
	}

	_ = tcp.SetDeadline(time.Now().Add(streamTimeout))
	conn := tls.Server(tcp, p.credentials.PeerServer(gossip.ALPNGossip, gossip.ALPNSync))
	defer conn.Close()
	if err := conn.Handshake(); err != nil {
		return err
	}
	if conn.ConnectionState().NegotiatedProtocol == gossip.ALPNGossip {
		return s.serveMemberlist(conn)
	}

	f, err := gossip.ReadFrame(conn)
	if err != nil {
		return err
	}
	s.merge(p, f, f.From)
	if f.Kind != gossip.KindAsk {
		return gossip.WriteFrame(conn, s.acknowledgement(p, f))
	}

	if err := gossip.WriteFrame(conn, s.missing(p, f)); err != nil {
		return err
	}
	give, err := gossip.ReadFrame(conn)
	if err == nil {
		s.merge(p, give, f.From)
	}
	return err
}

package gossip

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths"
)

// membership wraps memberlist and connects to peers.
type membership struct {
	nodes    *directory
	liveness *liveness
	wire     wire
	trips    *paths.RoundTrips
	mtus     *pathMTUs
	list     *memberlist.Memberlist // nil until start
	keys     *memberlist.Keyring
	paths    *paths.Paths

	onLatePing func(id overlay.NodeID, dialed <-chan error) // see Node.checkLatePing
}

func newMembership(
	c Config, w wire, nodes *directory, liveness *liveness,
) (*membership, error) {
	ring, err := memberlist.NewKeyring(nil, c.Keys[0])
	if err != nil {
		return nil, fmt.Errorf("failed to create the gossip keyring: %w", err)
	}

	m := &membership{
		nodes:    nodes,
		liveness: liveness,
		wire:     w,
		keys:     ring,
		trips:    &c.Paths.Trips,
		mtus:     newPathMTUs(c.Label),
		paths:    c.Paths,
	}
	return m, m.SetKeys(c.Keys)
}

// config returns the memberlist configuration, without its delegates.
func (m *membership) config(c Config) *memberlist.Config {
	conf := memberlist.DefaultLANConfig()
	conf.Name = string(c.Self)
	conf.Label = c.Label
	conf.Keyring = m.keys

	advertised := m.Advertised()
	conf.AdvertiseAddr, conf.AdvertisePort = advertised.Addr().String(), int(advertised.Port())
	conf.BindPort = conf.AdvertisePort
	conf.Transport = router{wire: m.wire, members: m}

	// A node that returns at a new address is authenticated by its record.
	conf.DeadNodeReclaimTime = time.Second
	conf.TCPTimeout = memberlistTCPTimeout
	conf.EnableCompression = false
	// Leave room for IPv6, UDP, and a checksum of 5 bytes that memberlist does not count.
	conf.UDPBufferSize = minPathMTU - ipv6HeaderSize - udpHeaderSize - 5

	// memberlist's gossip timer wakes the process even if there is nothing to send, and wake-ups are
	// about half of an idle daemon's CPU time. At this interval, half of the ticks coincide with a
	// probe. Records do not wait for the timer, because they are pushed directly.
	conf.GossipInterval = conf.ProbeInterval / 2

	conf.Logger = slog.NewLogLogger(c.Log.Handler(), slog.LevelDebug)
	return conf
}

func (m *membership) start(c *memberlist.Config) (err error) {
	if m.list, err = memberlist.Create(c); err != nil {
		return fmt.Errorf("failed to start gossip: %w", err)
	}
	return nil
}

// stop shuts down memberlist without announcing a leave.
func (m *membership) stop() error {
	if err := m.list.Shutdown(); err != nil {
		return fmt.Errorf("failed to stop gossip: %w", err)
	}
	return nil
}

// update broadcasts the new number of this node's record, for members that missed the push. It does
// not wait for the broadcast, because memberlist may signal completion before it starts waiting,
// and then block forever.
func (m *membership) update() { _ = m.list.UpdateNode(time.Nanosecond) }

// Advertised returns the address at which peers reach this node's gossip port.
func (m *membership) Advertised() netip.AddrPort { return m.wire.Advertised() }

// Join joins through the first of the addresses that responds.
func (m *membership) Join(ctx context.Context, addrs []netip.AddrPort) error {
	var lastErr error
	for _, addr := range addrs {
		if ctx.Err() != nil || addr == m.wire.Advertised() {
			continue
		}
		_, lastErr = m.list.Join([]string{hostPort(addr)})
		if lastErr == nil {
			return nil
		}
	}
	return lastErr
}

// joinAt joins through one node, by its route or else at an address.
func (m *membership) joinAt(id overlay.NodeID, at netip.AddrPort) error {
	_, err := m.list.Join([]string{string(id) + "/" + hostPort(at)})
	return err
}

// Leave announces that this node is leaving permanently.
func (m *membership) Leave(timeout time.Duration) error { return m.list.Leave(timeout) }

// SetKeys replaces the keyring. It installs all keys, makes the first one primary, and then removes
// any others.
func (m *membership) SetKeys(keys [][]byte) error {
	for _, k := range keys {
		if err := m.keys.AddKey(k); err != nil {
			return fmt.Errorf("failed to install gossip key: %w", err)
		}
	}
	if err := m.keys.UseKey(keys[0]); err != nil {
		return fmt.Errorf("failed to activate gossip key: %w", err)
	}

	// RemoveKey shifts the later keys in a slice that memberlist may be reading, so start at the end.
	for _, old := range slices.Backward(slices.Clone(m.keys.GetKeys())) {
		if slices.ContainsFunc(keys, func(k []byte) bool { return string(k) == string(old) }) {
			continue
		}
		if err := m.keys.RemoveKey(old); err != nil {
			return fmt.Errorf("failed to remove gossip key: %w", err)
		}
	}
	return nil
}

// send sends a packet to a node, if its address is known.
func (m *membership) send(to overlay.NodeID, packet []byte) {
	if at := m.packetAddress(to); at.IsValid() {
		_ = m.list.SendToAddress(memberlist.Address{Addr: hostPort(at), Name: string(to)}, packet)
	}
}

// packetAddress returns a node's gossip address from its record. It falls back to the cluster
// state, so that a new node can send and respond while it is still fetching the records.
func (m *membership) packetAddress(id overlay.NodeID) netip.AddrPort {
	at := m.nodes.gossipAddress(id)
	if !at.IsValid() && !m.nodes.isRemoved(id) {
		at, _ = m.nodes.expectedAddress(id)
	}
	return at
}

// addressOf returns a node's gossip address from its record. For a member without one, it returns
// the address at which NotifyAlive admits it. memberlist's own copy cannot be read safely, because
// Members returns pointers to entries that it keeps updating.
func (m *membership) addressOf(id overlay.NodeID) (string, error) {
	if at := m.nodes.gossipAddress(id); at.IsValid() {
		return hostPort(at), nil
	}
	if at, found := m.nodes.expectedAddress(id); found && at.IsValid() && m.liveness.IsMember(id) {
		return hostPort(at), nil
	}
	return "", overlay.Errorf(overlay.Unavailable,
		"the gossip address of node %s is not known yet", id.Short())
}

// withStream opens a stream to a node and calls fn with it. It closes the stream when fn returns or
// ctx is done.
func (m *membership) withStream(
	ctx context.Context, peer overlay.NodeID, dialTimeout time.Duration, fn func(net.Conn) error,
) error {
	at, err := m.addressOf(peer)
	if err != nil {
		return err
	}

	dialCtx, cancel := context.WithTimeout(ctx, dialTimeout+paths.DialTrips*m.trips.To(peer))
	defer cancel()
	conn, err := m.dialGossip(dialCtx, peer, at, m.wire.Dial)
	if err != nil {
		return overlay.Errorf(overlay.Unavailable,
			"failed to connect to the gossip port of node %s at %s: %w", peer.Short(), at, err)
	}
	defer conn.Close()

	m.trips.Note(peer, conn)
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	return fn(conn)
}

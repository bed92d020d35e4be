//go:build linux

package tunnel

import (
	"net/netip"

	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
	"github.com/heddle-net/heddle/overlay/paths/punch"
	"github.com/heddle-net/heddle/overlay/paths/relay"
)

// rawSockets share the devices' ports. v6 is nil on a host without IPv6.
type rawSockets struct{ v4, v6 RawConn }

// send sends a datagram from a device's port. A failure is a lost packet. r may be nil.
func (r *rawSockets) send(device int, to netip.AddrPort, ttl int, b []byte) {
	if r == nil {
		return
	}

	conn := r.v6
	if to.Addr().Is4() {
		conn = r.v4
	}
	if conn != nil {
		_ = conn.Send(device, to, ttl, b)
	}
}

// openOrCloseRaw keeps the raw sockets open only while they are needed. The caller must hold mu.
func (t *Tunnels) openOrCloseRaw() {
	isReflector := !t.closed && t.isReflector
	needed := isReflector || len(*t.peers.Load()) > 0

	switch raw := t.raw.Load(); {
	case needed && raw == nil:
		t.openRaw()
	case !needed && raw != nil:
		t.raw.Store(nil)
		raw.v4.Close()
		if raw.v6 != nil {
			raw.v6.Close()
		}
	}

	var failure error
	if needed {
		failure = t.rawErr
	}
	lasting.Set(t.cfg.Log, "hole punching is unavailable, so traffic to and from NATed nodes stays relayed; the daemon needs CAP_NET_RAW", failure)
}

func (t *Tunnels) openRaw() {
	v4, err := t.cfg.Sockets.ListenRaw(false, t.cfg.Ports)
	t.rawErr = err
	if err != nil {
		return
	}

	raw := &rawSockets{v4: v4}
	t.tasks.Go(func() { v4.Serve(t.receive) })
	if v6, err := t.cfg.Sockets.ListenRaw(true, t.cfg.Ports); err == nil {
		raw.v6 = v6
		t.tasks.Go(func() { v6.Serve(t.receive) })
	}
	t.raw.Store(raw)
}

// PunchingErr returns the reason why no direct probes can be sent, or nil.
func (t *Tunnels) PunchingErr() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.rawErr
}

// LocalAddrs returns the addresses of a device on this host's interfaces.
func (t *Tunnels) LocalAddrs(device int) (all []netip.AddrPort) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, ip := range t.localAddrs[:min(len(t.localAddrs), punch.MaxLocal)] {
		all = append(all, netip.AddrPortFrom(ip, t.cfg.Ports[device]))
	}
	return all
}

// Transmit sends a message from its device's port, or through the relay.
func (t *Tunnels) Transmit(packet punch.Packet) { t.transmitFrom(packet.Device, packet) }

func (t *Tunnels) transmitFrom(device int, packet punch.Packet) {
	key, ok := t.keyOf(packet.To)
	if !ok {
		return
	}

	packet.From = t.cfg.Self
	if packet.Dest.IsValid() {
		t.raw.Load().send(device, packet.Dest, packet.TTL, packet.Marshal(key))
	} else {
		t.cfg.Relay(packet.To, relay.Paths, packet.Marshal(key))
	}
}

// keyOf returns the key that this node shares with another member.
func (t *Tunnels) keyOf(id overlay.NodeID) (punch.Key, bool) {
	public, isMember := t.cfg.NodeKey(id)
	if !isMember {
		return punch.Key{}, false
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if key, cached := t.keys[id]; cached {
		return key, true
	}
	key, err := punch.SharedKey(t.cfg.Key, public)
	if err != nil {
		return key, false
	}
	t.keys[id] = key
	return key, true
}

// receive handles a message that has arrived at a device's port or, if from is zero, through the relay.
func (t *Tunnels) receive(device int, from netip.AddrPort, b []byte) {
	if from.Addr().IsLoopback() { // a relayed packet that only looks like a probe
		return
	}
	msg, err := punch.Parse(b, t.cfg.Self, t.keyOf)
	if err != nil {
		return
	}

	// A reply through the relay tells the sender that its relayed packets would be delivered.
	wasRelayed := !from.IsValid()
	if msg.Kind == punch.Ping && (!wasRelayed || t.peer(msg.From) != nil) {
		t.transmitFrom(device, punch.Packet{Message: msg.Reply(from), Dest: from})
	}
	if wasRelayed || device == msg.Device { // a reflector is probed at both ports
		t.cfg.Observe(msg.From, pair.Received{Message: msg, Source: from})
	}
}

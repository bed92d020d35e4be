//go:build linux

package natpath

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath/linux/rawudp"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan/punch"
)

// localAddrsInterval is how often the host's addresses are read.
const localAddrsInterval = 5 * time.Second

// rawSockets share the devices' ports. v6 is nil on a host without IPv6.
type rawSockets struct{ v4, v6 *rawudp.Conn }

// send sends a datagram from a device's port. A failure is a lost packet. r may be nil.
func (r *rawSockets) send(device int, to netip.AddrPort, ttl int, b []byte) {
	switch {
	case r == nil:
	case to.Addr().Is4():
		_ = r.v4.Send(device, to, ttl, b)
	case r.v6 != nil:
		_ = r.v6.Send(device, to, ttl, b)
	}
}

// openOrCloseRaw keeps the raw sockets open only while they are needed. The caller must hold mu.
func (p *Paths) openOrCloseRaw() {
	needed := !p.closed && slices.Contains(p.relays, p.cfg.Self) || len(*p.peers.Load()) > 0
	switch r := p.raw.Load(); {
	case needed && r == nil:
		p.openRaw()
	case !needed && r != nil:
		p.raw.Store(nil)
		r.v4.Close()
		if r.v6 != nil {
			r.v6.Close()
		}
	}
}

func (p *Paths) openRaw() {
	v4, err := rawudp.Listen(false, p.cfg.Ports, punch.Magic)
	if err != nil && p.rawErr == nil {
		p.cfg.Log.Warn("hole punching is unavailable, so traffic to and from NATed nodes stays relayed; the daemon needs CAP_NET_RAW", "err", err)
	}
	if p.rawErr = err; err != nil {
		return
	}
	r := &rawSockets{v4: v4}
	p.tasks.Go(func() { v4.Serve(p.receive) })
	if r.v6, err = rawudp.Listen(true, p.cfg.Ports, punch.Magic); err == nil {
		p.tasks.Go(func() { r.v6.Serve(p.receive) })
	}
	p.raw.Store(r)
}

// probe runs the timers of all paths until ctx is done.
func (p *Paths) probe(ctx context.Context) {
	ticker := time.NewTicker(punch.TickInterval)
	defer ticker.Stop()
	var local []netip.Addr
	for read := (time.Time{}); ; {
		if time.Since(read) > localAddrsInterval {
			read, local = time.Now(), p.cfg.LocalAddrs()
		}
		p.mu.Lock()
		if ctx.Err() == nil {
			p.local = local
			for device := range p.cfg.Ports {
				p.tick(time.Now(), device)
			}
		}
		p.mu.Unlock()
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

// tick advances one device's discovery and paths. The caller must hold mu.
func (p *Paths) tick(now time.Time, device int) {
	own, punching := p.candidates(now, device), false
	for id, to := range *p.peers.Load() {
		l := to.links[device]
		l.path.Configure(now, own, advertisedAddr(p.nodes[id], device))
		p.send(id, device, l.path.Tick(now))
		p.notePath(now, id, device, l)
		punching = punching || l.path.Punching(now)
	}
	if d := p.discovery[device]; d != nil {
		d.SetReflectors(now, p.reflectors())
		p.send("", device, d.Tick(now, punching))
	}
}

// advertisedAddr returns the address of a node's device, or the zero value if the node is NATed.
func advertisedAddr(r overlay.NodeRecord, device int) netip.AddrPort {
	if r.NATed() || r.WireGuard == nil || !r.DataPath().IsValid() {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(r.DataPath(), r.WireGuard.Tunnels[device].Port)
}

// candidates returns the addresses of a local device, and starts discovery if this node is NATed.
// The caller must hold mu.
func (p *Paths) candidates(now time.Time, device int) punch.Candidates {
	self := p.nodes[p.cfg.Self]
	own := punch.Candidates{NAT: punch.NoNAT, Outside: advertisedAddr(self, device)}
	if self.NATed() {
		if p.discovery[device] == nil {
			p.discovery[device] = punch.NewDiscovery(now, randomSeed())
		}
		own.Outside, own.NAT = p.discovery[device].Outside(now)
	}
	for _, a := range p.local[:min(len(p.local), punch.MaxLocal)] {
		own.Local = append(own.Local, netip.AddrPortFrom(a, p.cfg.Ports[device]))
	}
	return own
}

// reflectors returns both ports of each relay. Two destinations are needed to recognize symmetric
// NAT. The caller must hold mu.
func (p *Paths) reflectors() (all []punch.Reflector) {
	for _, id := range p.relays {
		for device := range p.cfg.Ports {
			if at := advertisedAddr(p.nodes[id], device); at.IsValid() {
				all = append(all, punch.Reflector{Node: id, Addr: at})
			}
		}
	}
	return all
}

// send sends packets from a device to a peer, or to the node that each names. The caller must hold
// mu.
func (p *Paths) send(to overlay.NodeID, device int, packets []punch.Packet) {
	for _, packet := range packets {
		packet.From, packet.To, packet.Device = p.cfg.Self, cmp.Or(packet.To, to), device
		p.transmit(device, packet)
	}
}

// transmit sends a packet from a device's port, or through the relay. The caller must hold mu.
func (p *Paths) transmit(port int, packet punch.Packet) {
	switch key, ok := p.keyOf(packet.To); {
	case !ok:
	case packet.Dest.IsValid():
		p.raw.Load().send(port, packet.Dest, packet.TTL, packet.Marshal(key))
	default:
		p.cfg.RelayMessage(packet.To, packet.Marshal(key))
	}
}

// keyOf returns the key that this node shares with another member. The caller must hold mu.
func (p *Paths) keyOf(id overlay.NodeID) (punch.Key, bool) {
	f := p.cfg.State()
	if !isMember(f, id) {
		return punch.Key{}, false
	}
	key, cached := p.keys[id]
	if !cached {
		var err error
		if key, err = punch.SharedKey(p.cfg.Key, f.Nodes[id].Key); err != nil {
			return key, false
		}
		p.keys[id] = key
	}
	return key, true
}

// ReceiveMessage handles a probe or an offer that has arrived through the relay.
func (p *Paths) ReceiveMessage(b []byte) { p.receive(0, netip.AddrPort{}, b) }

// receive handles a message that has arrived at a device's port or, if from is zero, through the
// relay.
func (p *Paths) receive(port int, from netip.AddrPort, b []byte) {
	if from.Addr().IsLoopback() { // a relayed packet that only looks like a probe
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	m, err := punch.Parse(b, p.cfg.Self, p.keyOf)
	if err != nil {
		return
	}
	to := (*p.peers.Load())[m.From]
	// A reply through the relay tells the sender that its relayed packets would be delivered.
	if m.Kind == punch.Ping && (from.IsValid() || to != nil) {
		p.transmit(port, punch.Packet{Message: m.Reply(from), Dest: from})
	}
	if from.IsValid() && port != m.Device { // a reflector is probed at both ports
		return
	}
	now := time.Now()
	if d := p.discovery[m.Device]; d != nil {
		d.Receive(now, m, from)
	}
	if to != nil {
		l := to.links[m.Device]
		p.send(m.From, m.Device, l.path.Receive(now, m, from))
		p.notePath(now, m.From, m.Device, l)
	}
}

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
func (p *Paths) openOrCloseRaw() {
	isReflector := !p.closed && slices.Contains(p.relays, p.cfg.Self)
	needed := isReflector || len(*p.peers.Load()) > 0

	switch raw := p.raw.Load(); {
	case needed && raw == nil:
		p.openRaw()
	case !needed && raw != nil:
		p.raw.Store(nil)
		raw.v4.Close()
		if raw.v6 != nil {
			raw.v6.Close()
		}
	}
}

func (p *Paths) openRaw() {
	v4, err := rawudp.Listen(false, p.cfg.Ports, punch.Magic)
	if err != nil && p.rawErr == nil {
		p.cfg.Log.Warn("hole punching is unavailable, so traffic to and from NATed nodes stays relayed; the daemon needs CAP_NET_RAW",
			"err", err)
	}
	p.rawErr = err
	if err != nil {
		return
	}

	raw := &rawSockets{v4: v4}
	p.tasks.Go(func() { v4.Serve(p.receive) })
	if raw.v6, err = rawudp.Listen(true, p.cfg.Ports, punch.Magic); err == nil {
		p.tasks.Go(func() { raw.v6.Serve(p.receive) })
	}
	p.raw.Store(raw)
}

// probe runs the timers of all paths until ctx is done.
func (p *Paths) probe(ctx context.Context) {
	ticker := time.NewTicker(punch.TickInterval)
	defer ticker.Stop()

	var local []netip.Addr
	var lastRead time.Time
	for {
		if time.Since(lastRead) > localAddrsInterval {
			lastRead = time.Now()
			local = p.cfg.LocalAddrs()
		}

		p.mu.Lock()
		if ctx.Err() == nil {
			p.localAddrs = local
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
	local := p.candidates(now, device)
	punching := false
	for id, remote := range *p.peers.Load() {
		l := remote.links[device]
		l.path.Configure(now, local, p.knownAddr(id, device))
		p.send(id, device, l.path.Tick(now))
		p.notePath(id, device, l)
		if device == p.deviceInUse(id) {
			remote.isDirect.Store(l.path.Responds(now))
		}
		punching = punching || l.path.Punching(now)
	}

	if discovery := p.discovery[device]; discovery != nil {
		discovery.SetReflectors(now, p.reflectors())
		p.send("", device, discovery.Tick(now, punching))
	}
}

// knownAddr returns the address of a node's device, or the zero value if only hole punching can find
// it. The caller must hold mu.
func (p *Paths) knownAddr(id overlay.NodeID, device int) netip.AddrPort {
	r := p.nodes[id]
	addr := r.DataPath()
	if use, hasRoute := p.routes[id]; hasRoute || r.NATed() {
		addr = use.Tunnel
	}
	if r.WireGuard == nil || !addr.IsValid() {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(addr, r.WireGuard.Tunnels[device].Port)
}

// candidates returns the addresses of a local device, and starts discovery if this node is NATed.
// The caller must hold mu.
func (p *Paths) candidates(now time.Time, device int) punch.Candidates {
	self := p.nodes[p.cfg.Self]
	candidates := punch.Candidates{NAT: punch.NoNAT, Outside: p.knownAddr(p.cfg.Self, device)}
	if self.NATed() {
		if p.discovery[device] == nil {
			p.discovery[device] = punch.NewDiscovery(now, randomSeed())
		}
		candidates.Outside, candidates.NAT = p.discovery[device].Outside(now)
	}

	for _, ip := range p.localAddrs[:min(len(p.localAddrs), punch.MaxLocal)] {
		candidates.Local = append(candidates.Local, netip.AddrPortFrom(ip, p.cfg.Ports[device]))
	}
	return candidates
}

// reflectors returns both ports of each relay. Two destinations are needed to recognize symmetric
// NAT. The caller must hold mu.
func (p *Paths) reflectors() (all []punch.Reflector) {
	for _, id := range p.relays {
		for device := range p.cfg.Ports {
			if addr := p.knownAddr(id, device); addr.IsValid() {
				all = append(all, punch.Reflector{Node: id, Addr: addr})
			}
		}
	}
	return all
}

// send sends packets from a device to a peer, or to the node that each names. The caller must hold
// mu.
func (p *Paths) send(to overlay.NodeID, device int, packets []punch.Packet) {
	for _, packet := range packets {
		packet.From = p.cfg.Self
		packet.To = cmp.Or(packet.To, to)
		packet.Device = device
		p.transmit(device, packet)
	}
}

// transmit sends a packet from a device's port, or through the relay. The caller must hold mu.
func (p *Paths) transmit(device int, packet punch.Packet) {
	key, ok := p.keyOf(packet.To)
	if !ok {
		return
	}

	if packet.Dest.IsValid() {
		p.raw.Load().send(device, packet.Dest, packet.TTL, packet.Marshal(key))
	} else {
		p.cfg.RelayMessage(packet.To, packet.Marshal(key))
	}
}

// keyOf returns the key that this node shares with another member. The caller must hold mu.
func (p *Paths) keyOf(id overlay.NodeID) (punch.Key, bool) {
	cluster := p.cfg.State()
	if !isMember(cluster, id) {
		return punch.Key{}, false
	}

	if key, cached := p.keys[id]; cached {
		return key, true
	}

	key, err := punch.SharedKey(p.cfg.Key, cluster.Nodes[id].Key)
	if err != nil {
		return key, false
	}
	p.keys[id] = key
	return key, true
}

// ReceiveMessage handles a probe or an offer that has arrived through the relay.
func (p *Paths) ReceiveMessage(b []byte) { p.receive(0, netip.AddrPort{}, b) }

// receive handles a message that has arrived at a device's port or, if from is zero, through the
// relay.
func (p *Paths) receive(device int, from netip.AddrPort, b []byte) {
	if from.Addr().IsLoopback() { // a relayed packet that only looks like a probe
		return
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	msg, err := punch.Parse(b, p.cfg.Self, p.keyOf)
	if err != nil {
		return
	}

	sender := (*p.peers.Load())[msg.From]
	// A reply through the relay tells the sender that its relayed packets would be delivered.
	if msg.Kind == punch.Ping && (from.IsValid() || sender != nil) {
		p.transmit(device, punch.Packet{Message: msg.Reply(from), Dest: from})
	}
	if from.IsValid() && device != msg.Device { // a reflector is probed at both ports
		return
	}

	now := time.Now()
	if discovery := p.discovery[msg.Device]; discovery != nil {
		discovery.Receive(now, msg, from)
	}
	if sender != nil {
		l := sender.links[msg.Device]
		p.send(msg.From, msg.Device, l.path.Receive(now, msg, from))
		p.notePath(msg.From, msg.Device, l)
	}
}

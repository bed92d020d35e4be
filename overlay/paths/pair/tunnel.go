package pair

import (
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/punch"
)

// InbandInterval is how often a direct tunnel is tested from the inside.
const InbandInterval = time.Second

// tunnel chooses the WireGuard endpoints of a peer across NAT, on an indirect route or in a diversion.
type tunnel struct {
	paths     [2]*punch.Path    // by device
	endpoints [2]netip.AddrPort // of the last UseEndpoint

	nextPing  time.Time
	wasDirect bool // when the last ping was due
}

// Transmit sends a probe or an offer from a WireGuard device's port, or through the relay.
type Transmit struct {
	action
	punch.Packet
}

// UseEndpoint points a device at a direct path or, if Direct is zero, at the relay.
type UseEndpoint struct {
	action
	Device int
	Direct netip.AddrPort
}

// PingInband sends a ping inside the tunnel, which shows whether the peer has this node's key yet.
type PingInband struct{ action }

// TunnelOpened reports that the peer has loopback sockets. The seeds must be random.
type TunnelOpened struct{ Seeds [2]uint64 }

func (e TunnelOpened) apply(s *State) {
	s.tunnel = &tunnel{paths: [2]*punch.Path{punch.NewPath(e.Seeds[0]), punch.NewPath(e.Seeds[1])}}
}

// TunnelClosed undoes TunnelOpened.
type TunnelClosed struct{}

func (TunnelClosed) apply(s *State) { s.tunnel = nil }

// Adopted reports the direct endpoint that a device already had when the tunnel was opened.
type Adopted struct {
	Device int
	Direct netip.AddrPort
}

func (e Adopted) apply(s *State) {
	if s.tunnel != nil {
		s.tunnel.paths[e.Device].Adopt(s.now, e.Direct)
		s.followPath(e.Device, nil)
	}
}

// Received is an authenticated message from the peer. Source is zero if it was relayed.
type Received struct {
	punch.Message
	Source netip.AddrPort
}

func (e Received) apply(s *State) {
	if s.tunnel != nil {
		s.followPath(e.Device, s.tunnel.paths[e.Device].Receive(s.now, e.Message, e.Source))
	}
}

// TunnelTick is due every punch.TickInterval while the tunnel is open. It has the addresses of this
// node's devices.
type TunnelTick [2]punch.Candidates

func (own TunnelTick) apply(s *State) {
	t := s.tunnel
	for device, path := range t.paths {
		path.PrefersAdvertised = s.IsDiverted()
		path.Configure(s.now, own[device], s.TunnelAddr(device))
		s.followPath(device, path.Tick(s.now))
	}
	if s.now.Before(t.nextPing) {
		return
	}

	// Handshakes that cross each other stall WireGuard for 5 s, so only one end pings, and it leaves the
	// first second to the workloads.
	isDirect := s.pathInUse().Responds(s.now)
	if isDirect && t.wasDirect && s.Self.Node < s.Peer.Node && s.Negotiates() {
		s.do(PingInband{})
	}
	t.nextPing, t.wasDirect = s.now.Add(InbandInterval-punch.TickInterval/2), isDirect
}

// followPath carries out what a device's path has just decided.
func (s *State) followPath(device int, packets []punch.Packet) {
	for _, packet := range packets {
		packet.To, packet.Device = s.Peer.Node, device
		s.do(Transmit{Packet: packet})
	}
	if direct := s.tunnel.paths[device].Direct(); direct != s.tunnel.endpoints[device] {
		s.tunnel.endpoints[device] = direct
		s.do(UseEndpoint{Device: device, Direct: direct})
	}
}

// pathInUse returns the path of the device that carries the traffic.
func (s *State) pathInUse() *punch.Path {
	isLeaving := func(wg *overlay.WireGuard) bool { return wg != nil && wg.Tunnels[0].Leaving }
	if isLeaving(s.Self.WireGuard) || isLeaving(s.Peer.WireGuard) {
		return s.tunnel.paths[1]
	}
	return s.tunnel.paths[0]
}

// HasTunnel reports whether the state needs TunnelTick.
func (s *State) HasTunnel() bool { return s.tunnel != nil }

// IsPunching reports whether an open tunnel needs the current outside address of a device.
func (s *State) IsPunching(device int) bool { return s.tunnel.paths[device].Punching(s.now) }

// TunnelResponds reports whether the tunnel's path is direct, and its probes are not overdue.
func (s *State) TunnelResponds() bool { return s.tunnel != nil && s.pathInUse().Responds(s.now) }

// TunnelStatus returns what the tunnel's probes show, or the zero value if there are none.
func (s *State) TunnelStatus() overlay.PeerPath {
	if s.tunnel == nil {
		return overlay.PeerPath{}
	}
	return s.pathInUse().Status(s.now)
}

// TunnelAddr returns the address of one of the peer's devices, or the zero value if only hole punching
// can find it.
func (p Pair) TunnelAddr(device int) netip.AddrPort {
	addr := p.Use().Tunnel
	if p.Peer.WireGuard == nil || !addr.IsValid() {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(addr, p.Peer.WireGuard.Tunnels[device].Port)
}

package paths

import (
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
	"github.com/heddle-net/heddle/overlay/paths/punch"
	"github.com/heddle-net/heddle/overlay/paths/tunnel"
)

// ticksPerStatus is how often the tunnels' round trips and losses are published.
const ticksPerStatus = 5

// trackTunnel follows a step that may have opened, closed or changed a peer's tunnel.
func (l *loop) trackTunnel(id overlay.NodeID, s *pair.State) {
	if s.HasTunnel() {
		l.tunnels[id] = s
	} else {
		delete(l.tunnels, id)
	}

	published, wasOpen := l.current.Load().tunnels[id]
	if wasOpen != s.HasTunnel() || published.responds != s.TunnelResponds() {
		l.tunnelsChanged = true
	}
}

// tickTunnels advances all tunnels together, so that they wake the process only once.
func (l *loop) tickTunnels(now time.Time) {
	if len(l.tunnels) == 0 {
		l.nextTick, l.discovery = time.Time{}, [2]*punch.Discovery{}
		return
	}
	if now.Before(l.nextTick) {
		return
	}
	l.nextTick = now.Add(punch.TickInterval)
	l.ticks++
	l.tunnelsChanged = l.tunnelsChanged || l.ticks%ticksPerStatus == 0

	var tick pair.Event = pair.TunnelTick{l.candidates(now, 0), l.candidates(now, 1)}
	var punching [2]bool
	for id, s := range l.tunnels {
		l.step(id, tick)
		punching = [2]bool{punching[0] || s.IsPunching(0), punching[1] || s.IsPunching(1)}
	}

	for device, discovery := range l.discovery {
		if discovery == nil {
			continue
		}
		discovery.SetReflectors(now, l.reflectors())
		for _, packet := range discovery.Tick(now, punching[device]) {
			packet.Device = device
			l.Tunnels.Transmit(packet)
		}
	}
}

// candidates returns the addresses of a local device, and starts discovery if this node is NATed.
func (l *loop) candidates(now time.Time, device int) punch.Candidates {
	self := l.Pair(l.cfg.Self)
	own := punch.Candidates{NAT: punch.NoNAT, Outside: self.TunnelAddr(device), Local: l.Tunnels.LocalAddrs(device)}
	if self.HasNAT() {
		if l.discovery[device] == nil {
			l.discovery[device] = punch.NewDiscovery(now, tunnel.RandomSeed())
		}
		own.Outside, own.NAT = l.discovery[device].Outside(now)
	}
	return own
}

// reflectors returns both ports of each relay. Two destinations are needed to recognize symmetric NAT.
func (l *loop) reflectors() (all []punch.Reflector) {
	for _, id := range l.standingRelays {
		route := l.Pair(id)
		for device := range l.discovery {
			if addr := route.TunnelAddr(device); addr.IsValid() {
				all = append(all, punch.Reflector{Node: id, Addr: addr})
			}
		}
	}
	return all
}

// receive handles a message from a reflector or a peer.
func (l *loop) receive(m pair.Received) {
	if discovery := l.discovery[m.Device]; discovery != nil {
		discovery.Receive(time.Now(), m.Message, m.Source)
	}
	if l.tunnels[m.From] != nil {
		l.step(m.From, m)
	}
}

func (l *loop) useEndpoint(id overlay.NodeID, a pair.UseEndpoint) {
	if a.Direct.IsValid() {
		l.cfg.Log.Info("using a direct path to a peer", "node", l.name(id), "device", a.Device, "addr", a.Direct)
	} else {
		l.cfg.Log.Info("the direct path to a peer failed; using the relay", "node", l.name(id), "device", a.Device)
	}
	l.Tunnels.UseEndpoint(id, a)
	l.tunnelsChanged = true
}

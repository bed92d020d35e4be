package paths

import (
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// These bound the time between attempts to open a network's sockets, which fail until its links exist.
const (
	minReopenDelay = 20 * time.Millisecond
	maxReopenDelay = 10 * time.Second
)

// probedNetwork is an overlay network with its socket. prober.mu guards it.
type probedNetwork struct {
	*plan.ProbedNetwork
	id         overlay.NetworkID
	endpoints  map[overlay.NodeID]int // the number that each node has
	receivers  receivers
	socket     datapath.ProbeSocket // nil while it is not open
	blindUntil time.Time            // until when the socket may not observe traffic
	stop       context.CancelFunc
}

// receivers holds the nodes that get the frames for each MAC. A migrating virtual machine has two.
type receivers map[datapath.MAC][]overlay.NodeID

func (r receivers) add(mac datapath.MAC, node overlay.NodeID) { r[mac] = append(r[mac], node) }

func (r receivers) remove(mac datapath.MAC, node overlay.NodeID) {
	if i := slices.Index(r[mac], node); i >= 0 {
		r[mac] = slices.Delete(r[mac], i, i+1)
	}
	if len(r[mac]) == 0 {
		delete(r, mac)
	}
}

// addEndpoint indexes an endpoint, and reports whether it is its node's first.
func (n *probedNetwork) addEndpoint(r *overlay.Record) (isFirst bool) {
	n.receivers.add(datapath.MAC(r.MAC), r.Owner)
	n.endpoints[r.Owner]++
	if isFirst = n.endpoints[r.Owner] == 1; isFirst {
		n.receivers.add(n.NodeMAC(r.Owner), r.Owner)
	}
	return isFirst
}

func (n *probedNetwork) removeEndpoint(r *overlay.Record) {
	n.receivers.remove(datapath.MAC(r.MAC), r.Owner)
	if n.endpoints[r.Owner]--; n.endpoints[r.Owner] == 0 {
		delete(n.endpoints, r.Owner)
		n.receivers.remove(n.NodeMAC(r.Owner), r.Owner)
	}
}

func (n *probedNetwork) key(peer overlay.NodeID) dataPathKey {
	return dataPathKey{peer: peer, encrypted: n.Encrypted}
}

// reaches reports whether a path can be probed through n, which may be nil. Only a peer with endpoints
// is certain to have set the network up.
func (n *probedNetwork) reaches(key dataPathKey) bool {
	if n == nil || n.Encrypted != key.encrypted || n.endpoints[key.peer] == 0 {
		return false
	}
	_, answers := n.Target(key.peer)
	return answers
}

// sharedNetworks returns the networks through which a path can be probed, in order.
func (p *prober) sharedNetworks(key dataPathKey) (shared []overlay.NetworkID) {
	for id, n := range p.networks {
		if n.reaches(key) {
			shared = append(shared, id)
		}
	}
	slices.Sort(shared)
	return shared
}

// SetNetworks sets the networks to probe through, and the peers in each that are probed even without
// traffic.
func (p *prober) SetNetworks(
	networks map[overlay.NetworkID]*plan.ProbedNetwork, watched map[overlay.NetworkID][]overlay.NodeID,
) {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()

	for id, n := range p.networks {
		if next := networks[id]; next == nil || next.ProbePoint != n.ProbePoint {
			n.stop()
			delete(p.networks, id)
		}
	}
	for id, next := range networks {
		p.updateNetwork(now, id, next)
	}

	for key, path := range p.paths {
		if p.networks[path.via].reaches(key) {
			continue
		}
		path.via = ""
		if shared := p.sharedNetworks(key); len(shared) > 0 {
			path.via = shared[0]
		}
		p.wake.Send()
	}
	p.watch(now, watched)
}

func (p *prober) updateNetwork(now time.Time, id overlay.NetworkID, next *plan.ProbedNetwork) {
	n := p.networks[id]
	if n == nil {
		ctx, stop := context.WithCancel(context.Background())
		n = &probedNetwork{ProbedNetwork: &plan.ProbedNetwork{}, id: id, stop: stop}
		n.endpoints, n.receivers = map[overlay.NodeID]int{}, receivers{}
		p.networks[id] = n
		at := next.ProbePoint
		p.sockets.Go(func() { p.keepSocket(ctx, n, at) })
	}

	earlier := n.Remote
	n.ProbedNetwork = next
	overlay.ClaimChanges(earlier, next.Remote, func(before, after *overlay.Claim) {
		if after != nil {
			if isFirst := n.addEndpoint(&after.Record); isFirst && now.Before(n.blindUntil) {
				p.use(now, n, after.Record.Owner)
			}
		}
		if before != nil {
			n.removeEndpoint(&before.Record)
		}
	})
}

func (p *prober) watch(now time.Time, watched map[overlay.NetworkID][]overlay.NodeID) {
	p.watched = map[dataPathKey]bool{}
	for id, n := range p.networks {
		for _, peer := range watched[id] {
			key := n.key(peer)
			if !n.reaches(key) {
				continue
			}

			p.watched[key] = true
			// Both nodes may start watching at once, and their WireGuard handshakes must not cross.
			goesSecond := p.paths[key] == nil && n.Encrypted && peer < p.cfg.Self
			if path := p.pathTo(n, peer); goesSecond {
				path.Skip(now)
			}
		}
	}
}

func (p *prober) use(now time.Time, n *probedNetwork, peer overlay.NodeID) {
	if n.reaches(n.key(peer)) {
		p.pathTo(n, peer).Use(now)
		p.wake.Send()
	}
}

// ProbeDataPath probes the path to a peer as if traffic had been sent, and reports whether that is possible.
func (p *prober) ProbeDataPath(network overlay.NetworkID, peer overlay.NodeID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	n := p.networks[network]
	if n == nil || n.socket == nil {
		return false
	}
	p.use(time.Now(), n, peer)
	return n.reaches(n.key(peer))
}

// sawTraffic records that frames were sent to some MACs. It reports whether all of the network's peers
// will stay in use even if no more traffic is observed for a period.
func (p *prober) sawTraffic(n *probedNetwork, destinations []datapath.MAC) (enough bool) {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.networks[n.id] != n {
		return true
	}

	for _, mac := range destinations {
		for _, peer := range n.receivers[mac] {
			p.use(now, n, peer)
		}
	}

	periodEnd := now.Add(datapath.TrafficPeriod)
	for peer := range n.endpoints {
		path := p.paths[n.key(peer)]
		if staysInUse := path != nil && path.InUse(periodEnd); !staysInUse && peer != p.cfg.Self {
			return false
		}
	}
	n.blindUntil = periodEnd
	return true
}

// keepSocket keeps a network's socket open until ctx is done.
func (p *prober) keepSocket(ctx context.Context, n *probedNetwork, at datapath.ProbePoint) {
	warned := false
	for delay := minReopenDelay; ; delay = min(delay*3/2, maxReopenDelay) {
		select {
		case <-ctx.Done():
			return
		case <-time.After(delay):
		}

		start := time.Now()
		err := p.serveSocket(ctx, n, at)
		switch {
		case time.Since(start) > time.Second:
			delay, warned = minReopenDelay, false
		case delay == maxReopenDelay && ctx.Err() == nil:
			lasting.WarnIf(!warned, p.cfg.Log, delay, "cannot probe the data path, so failover is slower; retrying", "network", n.id, "err", err)
			warned = true
		}
	}
}

func (p *prober) serveSocket(ctx context.Context, n *probedNetwork, at datapath.ProbePoint) error {
	socket, err := p.cfg.OpenProbeSocket(at)
	if err != nil {
		return err
	}

	p.setSocket(n, socket)
	defer p.setSocket(n, nil)
	return socket.Serve(ctx,
		func(token uint64) { p.replied(n, token) },
		func(destinations []datapath.MAC) bool { return p.sawTraffic(n, destinations) })
}

func (p *prober) setSocket(n *probedNetwork, socket datapath.ProbeSocket) {
	p.mu.Lock()
	defer p.mu.Unlock()
	n.socket = socket
}

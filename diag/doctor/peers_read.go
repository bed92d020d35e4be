//go:build linux

package doctor

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

// Peer is the result of probing another node. Its error strings are "" on success.
type Peer struct {
	Name   string
	Record overlay.NodeRecord
	// State is the peer's state in gossip: "alive", "suspect", "dead" or "unknown". Other nodes may
	// reach a peer that this one cannot.
	State          string
	Path           overlay.PeerPath
	EitherNATed    bool            // the peer or this node is behind NAT
	DroppingRoutes []DroppingRoute // local routes that drop traffic to the peer
	ReturnPath     ReturnPath

	ControlErr   string // on the path in use
	Refuses      bool   // ControlErr is a refusal by the peer's host
	DirectErr    string // of the control port at the peer's address; probed only if the path is indirect
	GossipTCPErr string
	GossipUDPErr string
	ClockAhead   time.Duration // valid if ControlErr is ""

	LinkMTU     int   // the smaller of both nodes' interface MTUs
	PassedSizes []int // the packet sizes that got a reply, sorted
	MTUProbeErr string
	PathMTU     int             // as measured by the daemon; 0 unless it is smaller than LinkMTU
	Networks    []SharedNetwork // the overlays in which both nodes participate

	VXLAN     *DataPathProbe // in an unencrypted network; nil if not probed
	WireGuard *DataPathProbe // likewise, in an encrypted network

	VXLANState, WireGuardState overlay.DataPathState // as the daemon has found them
}

const (
	// maxPeers limits how many nodes of a large cluster are probed.
	maxPeers        = 64
	peerConcurrency = 16              // peers probed concurrently
	peerTimeout     = 2 * time.Second // for each probe of a nearby peer
	// probeRoundTrips covers the longest probe: TCP, TLS and a request, with one round trip to spare.
	probeRoundTrips = 4
)

// peersToProbe returns the nodes to probe, sorted by name. If there are too many, it prefers those
// with an impaired data path, then those that share a network with local workloads, then managers.
func (m *Membership) peersToProbe(endpoints []overlay.Endpoint) []overlay.NodeID {
	state := m.ClusterState
	priority := map[overlay.NodeID]int{}
	for _, e := range endpoints {
		for id := range state.Leases[e.NetworkID] {
			priority[id] = 2
		}
	}
	for _, n := range state.Managers() {
		priority[n.ID]++
	}

	for id, paths := range m.DataPaths {
		if slices.ContainsFunc(paths, overlay.DataPath.Impaired) {
			priority[id] = 4
		}
	}

	byName := func(a, b overlay.NodeID) int { return strings.Compare(state.Nodes[a].Name, state.Nodes[b].Name) }
	ids := slices.SortedFunc(maps.Keys(state.Nodes), func(a, b overlay.NodeID) int {
		return cmp.Or(priority[b]-priority[a], byName(a, b))
	})

	self := m.Credentials.Identity().Node
	ids = slices.DeleteFunc(ids, func(id overlay.NodeID) bool { return id == self || state.Removed(id) })
	ids = ids[:min(len(ids), maxPeers)]
	slices.SortFunc(ids, byName)
	return ids
}

// readPeers probes the other nodes through a link.
func (m *Membership) readPeers(ctx context.Context, kr kernelReader, link Link, endpoints []overlay.Endpoint) []Peer {
	ids := m.peersToProbe(endpoints)
	peers := make([]Peer, len(ids))

	statuses := map[overlay.NodeID]overlay.PeerStatus{}
	for _, p := range m.Paths {
		statuses[p.Node] = p
	}

	var wg sync.WaitGroup
	slots := make(chan struct{}, peerConcurrency)
	for i, id := range ids {
		wg.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()

			rtt := max(statuses[id].RTT, statuses[id].Path.RTT)
			ctx, cancel := withProbeTimeout(ctx, peerTimeout+probeRoundTrips*rtt)
			defer cancel()
			peers[i] = m.readPeer(ctx, kr, id, statuses[id].Path, link, endpoints)
		})
	}
	wg.Wait()

	states := map[string]string{}
	for _, p := range m.Gossip.Peers() {
		states[p.Name] = p.State
	}
	for i, p := range peers {
		peers[i].State = states[p.Name]
	}
	kr.findDroppingRoutes(peers)
	return peers
}

// readPeer runs all probes of one node concurrently, until ctx is done.
func (m *Membership) readPeer(
	ctx context.Context, kr kernelReader, id overlay.NodeID, path overlay.PeerPath, link Link,
	endpoints []overlay.Endpoint,
) Peer {
	node := m.ClusterState.Nodes[id]
	record, ok := m.Gossip.Record(id)
	if !ok {
		record = overlay.NodeRecord{Control: node.Control, Gossip: node.Gossip}
	}
	p := Peer{
		Name:        node.Name,
		Record:      record,
		Path:        path,
		EitherNATed: node.NATed() || m.self().NATed(),
		Networks:    m.sharedNetworks(id, record.DataPath()),

		VXLANState:     m.DataPaths.To(id, false).State,
		WireGuardState: m.DataPaths.To(id, true).State,
	}
	isIndirect := p.isIndirect() // it reads all of p, which the probes write

	var wg sync.WaitGroup
	wg.Go(func() {
		greeting, err := m.Dial.Greet(ctx, m.Credentials, id, record.Control)
		p.ControlErr, p.ClockAhead = causeOf(err), greeting.Ahead
		p.Refuses = errors.Is(err, syscall.ECONNREFUSED)
	})
	if !node.NATed() {
		wg.Go(func() { p.GossipTCPErr = causeOf(tryTCP(ctx, record.Gossip)) })
	}
	if !node.NATed() && isIndirect {
		wg.Go(func() {
			_, err := rpc.Greet(ctx, m.Credentials, id, record.Control)
			p.DirectErr = causeOf(err)
		})
	}
	wg.Go(func() { p.GossipUDPErr = causeOf(m.Gossip.Echo(ctx, id)) })

	if addr := record.DataPath(); addr.IsValid() && link.Err == "" && !node.NATed() {
		// Also checked on an indirect path, because a strict rp_filter may be the reason for it.
		p.ReturnPath = kr.returnPath(node.Name, addr, link.Name)
		p.LinkMTU = min(link.MTU, cmp.Or(p.Record.InterfaceMTU(), link.MTU))
		p.PathMTU = m.Gossip.PathMTUs()[id]
		wg.Go(func() {
			var err error
			if p.PassedSizes, err = kr.kernel.ProbeMTU(ctx, addr, Sizes(p.LinkMTU)); err != nil {
				p.MTUProbeErr = err.Error()
			}
		})
	}
	wg.Go(func() { p.VXLAN = m.probeDataPath(ctx, kr, node, endpoints, false) })
	wg.Go(func() { p.WireGuard = m.probeDataPath(ctx, kr, node, endpoints, true) })
	wg.Wait()

	if node.NATed() { // the same relay sessions carry both kinds of stream
		p.GossipTCPErr = p.ControlErr
	}
	return p
}

// tryTCP opens and closes a connection.
func tryTCP(ctx context.Context, to netip.AddrPort) error {
	var dialer net.Dialer
	c, err := dialer.DialContext(ctx, "tcp", to.String())
	if err != nil {
		return err
	}
	c.Close()
	return nil
}

package simpeers

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

const (
	concurrentJoins = 8
	firstTunnelPort = 5379
)

// Join describes the peers to add.
type Join struct {
	Count     int
	Networks  []string // each peer gets a lease in one of them
	Addresses int      // the least size of a lease
	// Watch makes every peer stream the cluster state, as a daemon does. Otherwise one does for all.
	Watch bool
}

var hello = overlay.Hello{Version: "simulated", Reads: overlay.Reads()}

// Join adds peers to the cluster. Calls must not overlap.
func (s *Peers) Join(ctx context.Context, j Join) error {
	if j.Count < 1 || len(j.Networks) == 0 {
		return errors.New("a join needs at least one peer and one network")
	}

	first := len(s.snapshot())
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(concurrentJoins)
	for i := first; i < first+j.Count && ctx.Err() == nil; i++ {
		g.Go(func() error {
			if err := s.addPeer(ctx, i, j); err != nil {
				return fmt.Errorf("failed to add simulated peer %d: %w", i, err)
			}
			return nil
		})
	}
	return g.Wait()
}

// addPeer joins peer number i, starts to answer in its name, and leases its addresses.
func (s *Peers) addPeer(ctx context.Context, i int, j Join) error {
	addr := s.Prefix.Addr()
	for range i + 1 {
		addr = addr.Next()
	}
	p := &peer{at: netip.AddrPortFrom(addr, gossipPort), incarnation: 1}
	var err error
	if p.udp, err = net.ListenUDP("udp4", net.UDPAddrFromAddrPort(p.at)); err != nil {
		return err
	}

	self, state, err := p.join(ctx, fmt.Sprint("sim", i), s.Managers[i%len(s.Managers)], s.Token)
	if err != nil {
		return err
	}
	if err := s.register(p, self, state, j.Watch); err != nil {
		return err
	}
	go s.readPackets(p)

	client := rpc.NewClient(p.Node, p.credentials, rpc.Managers(state))
	defer client.Close()
	grant, err := client.Grant(ctx, rpc.GrantRequest{Network: j.Networks[i%len(j.Networks)], Want: max(1, j.Addresses)})
	if err != nil {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	return p.useLease(grant.Network.ID, grant.Leases[p.Node])
}

// join gets the peer's certificate. It returns its node record, and the cluster state of the reply.
func (p *peer) join(
	ctx context.Context, name, manager string, token pki.Token,
) (self overlay.SignedNode, state *overlay.ClusterState, err error) {
	if p.Identity, err = pki.NewIdentity(); err != nil {
		return self, nil, err
	}
	conn, err := rpc.DialJoin(ctx, manager, token)
	if err != nil {
		return self, nil, err
	}
	defer conn.Close()

	control := netip.AddrPortFrom(p.at.Addr(), controlPort)
	reply, err := conn.Join(ctx, rpc.JoinRequest{
		Node: p.Node, Key: p.Public(), Name: name, Hello: hello, Control: control, Gossip: p.at,
	})
	if err != nil {
		return self, nil, err
	}
	if p.Identity, err = p.Joined(reply.Place, reply.Cert, reply.CA); err != nil {
		return self, nil, err
	}
	isRevoked := func(pki.Subject) bool { return false }
	if p.credentials, err = pki.NewCredentials(p.Identity, isRevoked, time.Now); err != nil {
		return self, nil, err
	}

	wireGuard := &overlay.WireGuard{Kind: "kernel"}
	for i := range wireGuard.Tunnels {
		rand.Read(wireGuard.Tunnels[i].Key[:])
		wireGuard.Tunnels[i].Port = uint16(firstTunnelPort + i)
	}
	self.Identity = reply.Node.Identity
	self.Record, err = overlay.Sign(overlay.DomainNodeRecord, p.Key, overlay.NodeRecord{
		V: 1, Place: reply.Place, Node: p.Node, Number: 1, Name: name, Control: control, Gossip: p.at,
		DataPath4: p.at.Addr(), MTU: 1500, Hello: hello, WireGuard: wireGuard,
	})
	return self, &reply.ClusterState, err
}

// register adds a peer that has joined to the set.
func (s *Peers) register(p *peer, self overlay.SignedNode, state *overlay.ClusterState, watch bool) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	isFirst := len(s.all) == 0
	if isFirst {
		if s.cipher, err = newPacketCipher(state.GossipKeys[0], string(state.Cluster)); err != nil {
			return err
		}
	}

	if isFirst || watch {
		w, err := rpc.NewWatcher(rpc.WatcherConfig{
			Self: p.Node, Client: rpc.NewClient(p.Node, p.credentials, rpc.Managers(state)),
			Store: noStore{}, First: state, Log: slog.Default(),
		})
		if err != nil {
			return err
		}
		s.watchers = append(s.watchers, w)
		go func() { _ = w.Run(context.Background()) }() // it ends only with its context
	}

	s.all = append(s.all, p)
	s.byID[p.Node], s.byAddr[p.at.Addr()] = p, p
	s.nodes[p.Node] = nodeEntry{signed: self, number: 1}
	return nil
}

// useLease makes a lease's addresses available to the peer's endpoints.
func (p *peer) useLease(network overlay.NetworkID, signed overlay.Signed) error {
	var lease overlay.Lease
	if err := signed.Decode(overlay.DomainLease, &lease); err != nil {
		return err
	}

	p.network, p.lease = network, signed
	for _, r := range lease.Grants {
		for ip := r.First; r.Has(ip); ip = ip.Next() {
			p.release(ip)
		}
	}
	return nil
}

// AwaitNetwork waits until every stream of the cluster state has delivered a network.
func (s *Peers) AwaitNetwork(ctx context.Context, id overlay.NetworkID) error {
	s.mu.Lock()
	watchers := s.watchers
	s.mu.Unlock()

	hasNetwork := func(state *overlay.ClusterState) bool {
		_, ok := state.Catalog.Get(id)
		return ok
	}
	for _, w := range watchers {
		if err := w.Await(ctx, hasNetwork); err != nil {
			return err
		}
	}
	return nil
}

// noStore discards the cluster state, because the peers never restart.
type noStore struct{}

func (noStore) LoadClusterState() (*overlay.ClusterState, error) { return nil, errors.ErrUnsupported }
func (noStore) SaveClusterState(*overlay.ClusterState) error     { return nil }

func (noStore) JournalClusterChange(_, _ *overlay.ClusterState, _ overlay.Delta) {}

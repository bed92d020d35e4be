// Package simpeers simulates the workers of a large cluster around a few real daemons. Each peer has
// its own key, certificate, address, lease and signed records, and speaks the real protocols to the
// daemons. The peers share one table, verify nothing and never talk to each other, so that a thousand
// of them fit in one process.
//
// A change to the gossip protocol may need one here. See docs/dev/decisions/0090-simulated-peers.md.
package simpeers

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/gossip"
	"github.com/heddle-net/heddle/gossip/chunk"
	"github.com/heddle-net/heddle/gossip/table"
	"github.com/heddle-net/heddle/overlay"
)

const (
	controlPort = 5377 // advertised, but nothing listens on it
	gossipPort  = 5378
)

// Config says where the peers are and how they join.
type Config struct {
	Prefix   netip.Prefix // the peers' IPv4 addresses; the host must treat all of them as local
	Managers []string     // HOST:PORT
	Token    pki.Token
}

// Peers is a set of simulated peers. Their sockets and goroutines last as long as the process.
type Peers struct {
	Config

	mu       sync.Mutex // guards the fields below, and those of each peer that change
	all      []*peer
	byID     map[overlay.NodeID]*peer
	byAddr   map[netip.Addr]*peer
	watchers []*rpc.Watcher // the first tells the peers about the real daemons
	cipher   packetCipher   // set before the first peer is added
	nodes    map[overlay.NodeID]nodeEntry
	members  map[string]memberState // the real daemons, as they describe themselves to memberlist
	records  *table.Table
	// proven holds the leases that daemons have presented, which the cluster state may not show yet.
	proven map[participant]bool
	// receivers holds the peers that have received each real workload's record, by the workload's name.
	receivers map[string]map[overlay.NodeID]bool
	served    map[overlay.NodeID]int // endpoint records sent to each daemon in exchanges
	requests  map[uint64]chan struct{}
	attached  int              // endpoints so far
	churned   []overlay.Record // the endpoints that Churn has attached and not yet detached
}

// peer is one simulated worker.
type peer struct {
	pki.Identity
	credentials *pki.Credentials
	at          netip.AddrPort
	udp         *net.UDPConn
	assembler   chunk.Assembler

	incarnation uint32 // memberlist's
	network     overlay.NetworkID
	lease       overlay.Signed
	free        [2][]netip.Addr // unused IPv4 and IPv6 addresses of the lease
	claims      []overlay.Claim // the latest record of each endpoint, oldest first
	number      uint64          // of the latest record
}

type nodeEntry struct {
	signed overlay.SignedNode
	number uint64
}

type participant struct {
	network overlay.NetworkID
	node    overlay.NodeID
}

// Start listens on the gossip port, and returns a set without any peers.
func Start(c Config) (*Peers, error) {
	listener, err := net.ListenTCP("tcp4", &net.TCPAddr{Port: gossipPort})
	if err != nil {
		return nil, err
	}

	s := &Peers{
		Config:    c,
		byID:      map[overlay.NodeID]*peer{},
		byAddr:    map[netip.Addr]*peer{},
		nodes:     map[overlay.NodeID]nodeEntry{},
		members:   map[string]memberState{},
		records:   table.New(),
		proven:    map[participant]bool{},
		receivers: map[string]map[overlay.NodeID]bool{},
		served:    map[overlay.NodeID]int{},
		requests:  map[uint64]chan struct{}{},
	}
	go s.acceptStreams(listener)
	go s.probeDaemons()
	return s, nil
}

// probeDaemons pings each daemon once a second, as the members of a cluster of any size do between
// them.
func (s *Peers) probeDaemons() {
	for range time.Tick(time.Second) {
		all := s.snapshot()
		if len(all) == 0 {
			continue
		}
		for _, d := range s.daemons("") {
			ping := encodeMessage(pingMsg, probe{SeqNo: rand.Uint32(), Node: string(d.ID)})
			s.send(all[rand.N(len(all))], d.Gossip, ping)
		}
	}
}

// snapshot returns the peers that have joined so far.
func (s *Peers) snapshot() []*peer {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.all
}

// daemons returns the real nodes that follow a network, or all of them if it is empty.
func (s *Peers) daemons(network overlay.NetworkID) (found []overlay.Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, n := range s.watchers[0].ClusterState().Nodes {
		if !s.Prefix.Contains(n.Gossip.Addr()) && (network == "" || s.follows(network, id)) {
			found = append(found, n)
		}
	}
	return found
}

// follows reports whether a daemon receives a network's records. The caller must hold mu.
func (s *Peers) follows(network overlay.NetworkID, id overlay.NodeID) bool {
	state := s.watchers[0].ClusterState()
	hasLease := state.Leases[network][id].Body != nil || s.proven[participant{network, id}]
	return hasLease || state.Nodes[id].Role == overlay.Manager
}

var errNoPeers = errors.New("there are no simulated peers; join some first")

// Announce sends the peers' node records to the daemons, and declares each peer alive. A daemon
// refuses a peer that its cluster state lacks, so repeat it until all daemons list all peers.
func (s *Peers) Announce(ctx context.Context) error {
	all := s.snapshot()
	if len(all) == 0 {
		return errNoPeers
	}

	f := gossip.Frame{Kind: gossip.KindNodes}
	s.mu.Lock()
	for _, p := range all {
		f.Nodes = append(f.Nodes, s.nodes[p.Node].signed)
	}
	s.mu.Unlock()

	for _, d := range s.daemons("") {
		if err := all[0].sendStream(ctx, d, f); err != nil {
			return err
		}
		for _, p := range all {
			s.sendAlive(p, d.Gossip)
			time.Sleep(time.Millisecond) // a burst would overflow the daemon's socket buffer
		}
	}
	return nil
}

// Report is what the peers have received from the daemons, and sent at their request.
type Report struct {
	Receivers map[string]int         // how many peers have each real workload's record, by its name
	Served    map[overlay.NodeID]int // how many endpoint records each daemon has fetched
}

// Report returns the counts since the start.
func (s *Peers) Report() Report {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := Report{Receivers: map[string]int{}, Served: maps.Clone(s.served)}
	for workload, peers := range s.receivers {
		r.Receivers[workload] = len(peers)
	}
	return r
}

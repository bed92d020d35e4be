package gossip

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths"
)

// sim is a cluster in virtual time. Its nodes share one lan and all participate in the network
// blue.
type sim struct {
	journals  map[int]string                  // by node; most nodes have none
	configure func(*paths.Config, *host) wire // optionally adapts each node
	t         testing.TB
	lan       *lan
	trust     overlay.Trust
	all       []overlay.NodeID
	peers     []*peer
}

// peer is a node of a sim. It applies every change immediately.
type peer struct {
	*Node
	sim        *sim
	host       *host
	lease      overlay.Signed
	lastNumber uint64 // number of its latest record
	stop       func()

	mu    sync.Mutex
	marks map[overlay.NodeID]uint64 // last seen marks of the watched nodes
	watch map[overlay.NodeID]func() // called when that node's mark advances
}

func nodeID(i int) overlay.NodeID { return overlay.NodeID(fmt.Sprintf("%08x%024x", i+1, i+1)) }

// addrAt returns the kth of node i's 4,096 addresses.
func addrAt(i, k int) netip.Addr {
	n := 10<<24 + i<<12 + k
	return netip.AddrFrom4([4]byte{byte(n >> 24), byte(n >> 16), byte(n >> 8), byte(n)})
}

func gossipAddrOf(i int) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 168, byte(i >> 8), byte(i)}), 5378)
}

// newSim prepares a cluster of n nodes without starting them.
func newSim(t testing.TB, n int) *sim {
	w := &sim{t: t, lan: newLAN(), trust: trust(t), peers: make([]*peer, n)}
	w.trust.Nodes = map[overlay.NodeID]overlay.Node{}
	for i := range n {
		w.all = append(w.all, nodeID(i))
		w.trust.Nodes[nodeID(i)] = overlay.Node{ID: nodeID(i), Gossip: gossipAddrOf(i)}
	}
	return w
}

// start starts a node with an empty table.
func (w *sim) start(i int) *peer {
	p := w.make(i)
	if err := p.start(p.memberlistConfig()); err != nil {
		w.t.Fatal(err)
	}
	if err := p.SetSelf(w.nodeRecord(i)); err != nil {
		w.t.Fatal(err)
	}
	w.run(p)
	return p
}

// pathsConfig returns the configuration of a node that has no relays or tunnels.
func pathsConfig(c Config) paths.Config {
	return paths.Config{Self: c.Self, Log: c.Log, Nodes: func() map[overlay.NodeID]overlay.Node { return c.Trust().Nodes }}
}

func (w *sim) make(i int) *peer {
	w.t.Helper()
	id, at := nodeID(i), gossipAddrOf(i)
	p := &peer{sim: w, host: w.lan.join(id, at), marks: map[overlay.NodeID]uint64{}, watch: map[overlay.NodeID]func(){}}
	config := Config{
		Self: id, Label: "c1", Keys: [][]byte{make([]byte, 32)}, Journal: w.journals[i],
		Trust: func() overlay.Trust { return w.trust }, Hello: overlay.Hello{Version: "test", Reads: overlay.Reads()}, Log: slog.New(slog.DiscardHandler),
	}
	routes := pathsConfig(config)
	var transport wire = p.host
	if w.configure != nil {
		transport = w.configure(&routes, p.host)
	}
	config.Paths = paths.New(routes)
	var err error
	if p.Node, err = newWithoutMembership(config, transport); err != nil {
		w.t.Fatal(err)
	}
	p.lease = mustSign(w.t, overlay.DomainLease, signingKey, overlay.Lease{
		V: 1, Place: testPlace, Network: blue, Node: id, Key: public(keyFor(string(id))), Index: 3,
		Grants: []overlay.GrantedRange{{First: addrAt(i, 0), Last: addrAt(i, 4095), Index: 3}},
	})
	if w.peers[i] != nil {
		p.lastNumber = w.peers[i].lastNumber
	}
	w.peers[i] = p
	return p
}

// startStatic starts all nodes with each other's records preloaded. memberlist only sends packets.
func (w *sim) startStatic() {
	all := map[overlay.NodeID]nodeEntry{}
	for i := range w.peers {
		p := w.make(i)
		c := p.memberlistConfig()
		c.ProbeInterval, c.GossipInterval, c.PushPullInterval = 0, 0, 0
		if err := p.start(c); err != nil {
			w.t.Fatal(err)
		}
		s := w.nodeRecord(i)
		r, _, err := w.trust.CheckNode(s)
		if err != nil {
			w.t.Fatal(err)
		}
		all[p.Self] = nodeEntry{s, r}
	}
	for _, p := range w.peers {
		maps.Copy(p.directory.nodes, all)
		for id, h := range all {
			p.addresses.changeAddress(id, netip.Addr{}, h.record.DataPath())
		}
		w.run(p)
	}
}

// nodeRecord returns node i's signed record.
func (w *sim) nodeRecord(i int) overlay.SignedNode {
	return w.nodeRecordWithNumber(i, uint64(time.Now().UnixMilli()))
}

func (w *sim) nodeRecordWithNumber(i int, number uint64) overlay.SignedNode {
	id := nodeID(i)
	return overlay.SignedNode{
		Identity: mustSign(w.t, overlay.DomainIdentity, signingKey, overlay.Identity{V: 1, Place: testPlace, Node: id, Key: public(keyFor(string(id))), Number: uint32(i + 1)}),
		Record: mustSign(w.t, overlay.DomainNodeRecord, keyFor(string(id)), overlay.NodeRecord{
			V: 1, Place: testPlace, Node: id, Number: number, Name: string(id),
			Gossip: w.peers[i].host.at, DataPath4: w.peers[i].host.at.Addr(), MTU: 1500, Hello: overlay.Hello{Version: "test", Reads: overlay.Reads()},
		}),
	}
}

// run runs a peer created by make.
func (w *sim) run(p *peer) {
	p.SetParticipants(map[overlay.NetworkID][]overlay.NodeID{blue: w.all}, nil)
	ctx, cancel := context.WithCancel(context.Background())
	var g sync.WaitGroup
	g.Go(func() { _ = p.Run(ctx) })
	g.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-p.Changed():
				p.Applied(p.Revision())
				p.notifyWatchers()
			}
		}
	})
	p.stop = sync.OnceFunc(func() { cancel(); g.Wait() })
}

// notifyWatchers calls the watchers of the nodes whose marks have advanced.
func (p *peer) notifyWatchers() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, f := range p.watch {
		if m := p.mark(id).Number; m > p.marks[id] {
			p.marks[id] = m
			f()
		}
	}
}

// mark returns the version up to which the node has another's records.
func (p *peer) mark(of overlay.NodeID) overlay.Version {
	p.records.mu.Lock()
	defer p.records.mu.Unlock()
	return p.table.Mark(blue, of)
}

// lastPush returns the ID that a peer sees for the node's latest push.
func (p *peer) lastPush(to overlay.NodeID) uint64 {
	p.pushes.mu.Lock()
	defer p.pushes.mu.Unlock()
	return p.peerPushID(p.lastID, to)
}

// stop stops all nodes. It then advances virtual time, because some of memberlist's goroutines exit
// only on a timeout.
func (w *sim) stop() {
	var g sync.WaitGroup
	for _, p := range w.peers {
		if p != nil {
			g.Go(p.stop)
		}
	}
	g.Wait()
	time.Sleep(time.Minute)
}

// startAndJoin starts all nodes and waits until they know each other.
func (w *sim) startAndJoin() {
	w.t.Helper()
	for i := range w.peers {
		p := w.start(i)
		if i > 0 {
			if err := p.Join(context.Background(), []netip.AddrPort{w.peers[0].host.at}); err != nil {
				w.t.Fatal(err)
			}
		}
	}
	w.waitFor(3*time.Minute, "all know each other", func() bool {
		for _, p := range w.peers {
			if len(p.Nodes()) != len(w.all) || len(p.list.Members()) != len(w.all) {
				return false
			}
		}
		return true
	})
}

// waitFor waits in virtual time until ok returns true, and returns how long that took.
func (w *sim) waitFor(d time.Duration, what string, ok func() bool) time.Duration {
	w.t.Helper()
	begin := time.Now()
	for !ok() {
		if time.Since(begin) > d {
			w.t.Fatalf("timed out after %s waiting until %s", d, what)
		}
		time.Sleep(5 * time.Millisecond)
	}
	return time.Since(begin)
}

// attach publishes endpoints with a 100 ms timeout, as the agent does, and returns the peers that
// did not acknowledge them.
func (p *peer) attach(endpoints ...int) []overlay.NodeID {
	var records []overlay.Signed
	for _, e := range endpoints {
		records = append(records, p.record(e))
	}
	return p.publishRecords(100*time.Millisecond, records...)
}

func (p *peer) publishRecords(timeout time.Duration, records ...overlay.Signed) []overlay.NodeID {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	unacked, err := p.Publish(ctx, blue, records, p.lease)
	if err != nil {
		p.sim.t.Error(err)
	}
	return unacked
}

// record returns the node's next record, for endpoint e.
func (p *peer) record(e int) overlay.Signed {
	i := slices.Index(p.sim.all, p.Self)
	p.lastNumber++
	return mustSign(p.sim.t, overlay.DomainRecord, keyFor(string(p.Self)), overlay.Record{
		V: 1, Place: testPlace, Network: blue, Owner: p.Self, Endpoint: overlay.EndpointID(fmt.Sprintf("%08x%024x", i, e+1)),
		Workload: fmt.Sprint("web-", e), Incarnation: 1, Number: p.lastNumber, MAC: overlay.MAC{2, 0, byte(i >> 8), byte(i), byte(e >> 8), byte(e)}, IPs: []netip.Addr{addrAt(i, e)},
	})
}

// converged reports whether every started node has all records of the given owners.
func (w *sim) converged(owners ...*peer) bool {
	for _, p := range w.peers {
		for _, s := range owners {
			if p != nil && p.mark(s.Self).Number < s.lastNumber {
				return false
			}
		}
	}
	return true
}

func upTo(n int) (out []int) {
	for i := range n {
		out = append(out, i)
	}
	return out
}

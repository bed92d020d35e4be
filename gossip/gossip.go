// Package gossip spreads what nodes say of themselves and of their endpoints: memberlist for
// membership and failure detection, a push with acknowledgement for each change, and digest
// exchanges for what a push has missed.
//
// A push goes straight to each participant: from a node with one core a change is at 99 of 100
// others after 30 ms in a network of 1,000, and after 250 ms when 30 % of all packets are lost
// (`make sim` simulates it). A tree would save that core some 10 ms, and make others answer for
// what the owner alone can promise: that all have acknowledged. So there is none.
//
// memberlist is a hint. Addresses come from signed node records alone, and nothing is
// believed that its signature does not carry.
package gossip

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"log/slog"
	"net/netip"
	"slices"
	"strings"

	"github.com/hashicorp/memberlist"
	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/overlay"
)

// Config is what a node works with. All fields are required.
type Config struct {
	Self      overlay.NodeID
	Bind      netip.AddrPort // port 0 takes a free one
	Advertise netip.AddrPort // port 0 is the one bound
	Label     string         // keeps two clusters apart
	Keys      [][]byte       // AES-256; the first encrypts, all decrypt
	Server    func(alpns ...string) *tls.Config
	Client    func(node overlay.NodeID, alpns ...string) *tls.Config
	// Peer says who is at the other side.
	Peer  func(tls.ConnectionState) (overlay.NodeID, error)
	Trust func() overlay.Trust // the newest
	Hello overlay.Hello
	Log   *slog.Logger
}

// Node is this node's part in gossip: it joins parts that each have their own state and lock, which
// their own methods alone touch. What a part offers to callers, the node offers by it. It is safe
// for concurrent use.
//
// A part is made with those that it may call while it holds its lock, so there is no circle. All
// else it calls without.
type Node struct {
	Config
	*pushes     // what others are told at once, until they acknowledge it
	*membership // who takes part in gossip, and the ways to them
	*records    // what nodes say of their endpoints, and who learns of it
	*liveness   // who answers, and who is suspended
	*directory  // who is where
	*revisions  // how much has changed, and what of it the kernel has
	*counters   // what came in, by what became of it

	backlog *backlog // who lacks something
	inbox   *inbox
	life    *lifetime
	wire    wire
}

// New opens the port and prepares membership. It starts nothing but what reads the port;
// Run or Close must follow.
func New(c Config) (*Node, error) {
	if len(c.Keys) == 0 {
		return nil, overlay.Errorf(overlay.Internal, "start gossip: there are no keys")
	}
	t, err := listen(c)
	if err != nil {
		return nil, err
	}
	n, err := newWithoutMembership(c, t)
	if err == nil {
		err = n.start(n.listConfig())
	}
	if err != nil {
		t.Shutdown()
		return nil, err
	}
	return n, nil
}

// newWithoutMembership makes a node that has no membership yet.
func newWithoutMembership(c Config, w wire) (*Node, error) {
	n := &Node{
		Config: c, wire: w, inbox: newInbox(), life: newLifetime(), revisions: newRevisions(),
		counters: newCounters(c.Log),
	}
	n.directory = newDirectory(c, n.counters, n.revisions)
	n.records = newRecords(c, n.directory, n.counters, n.revisions)
	n.backlog = newBacklog(n.directory)
	n.liveness = newLiveness(n.directory, n.revisions, n.life)
	var err error
	if n.membership, err = newMembership(w, n.directory, n.liveness, c.Keys); err != nil {
		return nil, err
	}
	n.pushes = newPushes(c, n.life, n.directory, n.records, n.liveness, n.backlog, n.membership)
	n.backlog.ping = n.pushes.ping
	n.backlog.exchange = func(ctx context.Context, id overlay.NodeID) error {
		return n.exchange(ctx, id, dialTime)
	}
	n.liveness.probe = n.probe
	n.liveness.suspended = func(id overlay.NodeID) {
		// From now on it is pinged, which is cheaper and comes sooner than streams.
		n.pushes.giveUp(id)
		n.backlog.add(id)
	}
	return n, nil
}

func (n *Node) listConfig() *memberlist.Config {
	c := n.membership.config(n.Config)
	c.Delegate, c.Events, c.Alive, c.Ping = delegate{n}, delegate{n}, delegate{n}, delegate{n}
	return c
}

// Run works until ctx ends, then leaves the port. It says no farewell: who stops for a
// restart is missed for a moment only.
func (n *Node) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, task := range []func(context.Context){
		n.readInbox, n.readInbox, n.serveExchanges, n.exchangeOnTimer, n.backlog.run,
	} {
		g.Go(func() error { task(ctx); return nil })
	}
	g.Go(func() error {
		<-ctx.Done()
		return n.Close()
	})
	return g.Wait()
}

// Close ends membership and closes the port. It is for a node that is not run.
func (n *Node) Close() error {
	n.life.end()
	defer n.life.wait()
	if err := n.membership.stop(); err != nil {
		return err
	}
	return n.wire.Shutdown()
}

// Seek makes contact with a node that membership lacks, at the first of the addresses that
// answers. One that answers at none counts as dead until membership hears of it.
func (n *Node) Seek(ctx context.Context, id overlay.NodeID, addrs []netip.AddrPort) error {
	err := n.Join(ctx, addrs)
	if err == nil || ctx.Err() != nil {
		return err
	}
	n.liveness.markDead(id)
	// Membership may have heard of it meanwhile; after this it takes the mark away itself.
	if n.membership.alive()[id] {
		n.liveness.markAlive(id)
	}
	return err
}

// SetSelf replaces what this node says of itself, and tells all members, again where they don't
// acknowledge it.
func (n *Node) SetSelf(s overlay.SignedNode) error {
	if err := n.directory.merge(s, true); err != nil {
		return err
	}
	n.pushes.publishNodes(frame{Nodes: []overlay.SignedNode{s}})
	n.membership.update()
	return nil
}

// Introduce learns from a member who there is, and tells all of them what this node says of
// itself, so that nobody has to hear of it by chance.
func (n *Node) Introduce(ctx context.Context, to overlay.NodeID) error {
	if err := n.exchange(ctx, to, exchangeTime); err != nil {
		return err
	}
	n.pushes.publishNodes(frame{Nodes: []overlay.SignedNode{n.SignedNodes()[n.Self]}})
	return nil
}

// AddNodes takes over other nodes' records from elsewhere, such as this node's disk.
func (n *Node) AddNodes(nodes []overlay.SignedNode) { n.mergeNodes(frame{Nodes: nodes}) }

// AddRemoval takes in the managers' word that a node is out, and passes it on.
func (n *Node) AddRemoval(s overlay.Signed) error {
	fresh, err := n.mergeRemoval(s)
	if err == nil && fresh {
		n.pushes.publishNodes(frame{Removals: []overlay.Signed{s}})
	}
	return err
}

// mergeNodes takes in node records and removals.
func (n *Node) mergeNodes(f frame) {
	for _, s := range f.Removals {
		_, _ = n.mergeRemoval(s) // counted
	}
	for _, s := range f.Nodes {
		_ = n.directory.merge(s, false) // counted
	}
}

// mergeRemoval takes a removed node out of everything. The directory comes first: by it the others
// take in nothing more of that node.
func (n *Node) mergeRemoval(s overlay.Signed) (fresh bool, err error) {
	id, fresh, err := n.directory.remove(s)
	if fresh {
		n.records.dropOwner(id)
		n.pushes.giveUp(id)
		n.liveness.forget(id)
		n.backlog.forget(id)
	}
	return fresh, err
}

// Publish states records of this node's own and pushes them to the participants and the
// managers, or none of them if one is of an endpoint more than others take in. It returns when
// every one that lives has acknowledged, or at ctx's end with those that have not; they are told
// again for a while, then they learn it from an exchange.
func (n *Node) Publish(
	ctx context.Context, network overlay.NetworkID, records []overlay.Signed, lease overlay.Signed,
) (silent []overlay.NodeID, err error) {
	claims, err := n.records.state(network, records, lease)
	if err != nil {
		return nil, err
	}
	return n.pushes.publish(ctx, network, claims), nil
}

// Peers are the other nodes as membership sees them, sorted by name. A suspect is a member that
// does not answer this node.
func (n *Node) Peers() []overlay.PeerStatus {
	members := n.membership.alive()
	var out []overlay.PeerStatus
	for id := range n.directory.others() {
		p := overlay.PeerStatus{
			Node: id, Name: n.directory.name(id), Addr: n.directory.gossipAddress(id).String(),
		}
		n.liveness.describe(&p, members[id])
		out = append(out, p)
	}
	slices.SortFunc(out, func(x, y overlay.PeerStatus) int {
		return cmp.Or(strings.Compare(x.Name, y.Name),
			strings.Compare(string(x.Node), string(y.Node)))
	})
	return out
}

// readInbox works on packets. Several may run: the order of packets means nothing.
func (n *Node) readInbox(ctx context.Context) {
	for {
		b, ok := n.inbox.next(ctx)
		if !ok {
			return
		}
		f, err := decode(b)
		if err != nil {
			n.refused("frame", f.From, err)
			continue
		}
		n.handlePacket(f)
	}
}

// handlePacket works on a frame that any member may have sent, whoever it says it is from.
func (n *Node) handlePacket(f frame) {
	if n.isRefused(f.From) {
		n.count("frames refused: from a removed node")
		return
	}
	switch f.Kind {
	case kindAck:
		if !n.pushes.acknowledge(f.From, f.ID) {
			n.count("acknowledgements refused: of nothing that this node has sent to theirs")
		}
	case kindPush:
		if !fillLeases(f.Networks, n.records.trust()) {
			return
		}
		n.records.merge("", f.Networks)
		n.whenApplied(func() { n.answer(f) })
	case kindNodes:
		n.mergeNodes(f)
		if f.ID != 0 {
			n.answer(f)
		}
	default:
		n.count("frames refused: unknown kind of packet")
	}
}

// answer acknowledges a push that came as a packet.
func (n *Node) answer(f frame) {
	if b, err := json.Marshal(n.ack(f)); err == nil {
		n.membership.send(f.From, b)
	}
}

func (n *Node) ack(f frame) frame {
	return frame{V: version, Kind: kindAck, From: n.Self, ID: f.ID}
}

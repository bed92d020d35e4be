// Package gossip distributes node records and endpoint records. It uses memberlist for membership
// and failure detection, an acknowledged push for each change, and digest exchanges (anti-entropy)
// for anything that a push missed.
//
// A push goes directly to each participant. In a network of 1,000 single-core nodes, a change
// reaches 99% of them within 30 ms, or 250 ms at 30% packet loss (see `make sim`). A broadcast tree
// would save the sender about 10 ms, but the owner could then no longer confirm by itself that
// every node has acknowledged the change.
//
// memberlist's view is only a hint. An address comes from a signed node record, or has been proven by
// a TLS handshake (see package paths), and nothing is trusted without a valid signature.
package gossip

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/gossip/chunk"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

// Config configures a Node. Admits and Journal are optional.
type Config struct {
	Self      overlay.NodeID
	Bind      netip.AddrPort // port 0 selects a free port
	Advertise netip.AddrPort // port 0 means the bound port
	Label     string         // keeps different clusters apart
	Keys      [][]byte       // AES-256; the first encrypts, and all decrypt
	Server    func(alpns ...string) *tls.Config
	Client    func(node overlay.NodeID, alpns ...string) *tls.Config
	// Peer returns the authenticated node of a TLS connection.
	Peer  func(tls.ConnectionState) (overlay.NodeID, error)
	Trust func() overlay.Trust // returns the current value
	// Paths chooses the routes to the peers. The node attaches itself to it.
	Paths *paths.Paths

	// Admits reports whether a leaseholder may receive a network's records. If nil, all may. It must
	// not block.
	Admits func(overlay.NetworkID, overlay.NodeID) bool
	// CannotProbe reports whether this host drops its own probes for lack of a resource. No peer is
	// suspended meanwhile. It may be nil.
	CannotProbe func() bool
	// Journal is the file that keeps the node records and the other nodes' endpoint records across restarts.
	Journal string

	Hello overlay.Hello
	Log   *slog.Logger
}

// Node is the local gossip node. It is safe for concurrent use.
//
// It embeds components that each own their state and lock, and exposes their exported methods. A
// component's constructor receives the components that it may call while holding its lock, so the
// lock order has no cycles. It makes all other calls without the lock.
type Node struct {
	Config
	*pushes     // sends updates until they are acknowledged
	*membership // memberlist, and connections to peers
	*records    // endpoint records and network participants
	*liveness   // reachability and suspension of peers
	*directory  // node records and removals
	*revisions  // which changes the kernel has applied
	*counters   // incoming messages by outcome

	backlog *backlog      // peers that have missed updates
	repairs chan struct{} // limits exchanges after a checksum mismatch
	// initialNodes holds the nodes that were in the cluster when this one started. Later ones
	// contact it.
	initialNodes map[overlay.NodeID]overlay.Node
	// journaledNodes holds the node records from the journal until TakeJournaledNodes.
	journaledNodes map[overlay.NodeID]overlay.SignedNode

	announced   announcements
	catchUps    catchUps
	silentDials budget // see compareOrDial
	inbox       *inbox
	assembler   chunk.Assembler
	life        *lifetime
	wire        wire
}

// New opens the gossip port and initializes memberlist. It starts only the goroutines that read the
// port. The caller must then call Run or Close.
func New(c Config) (*Node, error) {
	if len(c.Keys) == 0 {
		return nil, overlay.Errorf(overlay.Internal, "failed to start gossip: no encryption keys")
	}

	t, err := listen(c)
	if err != nil {
		return nil, err
	}
	n, err := newWithoutMembership(c, t)
	if err == nil {
		err = n.start(n.memberlistConfig())
	}
	if err != nil {
		t.Shutdown()
		return nil, err
	}
	return n, nil
}

// newWithoutMembership returns a node whose memberlist is not started yet.
func newWithoutMembership(c Config, w wire) (*Node, error) {
	n := &Node{
		Config:       c,
		wire:         w,
		inbox:        newInbox(),
		life:         newLifetime(),
		revisions:    newRevisions(),
		counters:     newCounters(c.Log),
		repairs:      make(chan struct{}, maxRepairs),
		initialNodes: c.Trust().Nodes,
		silentDials:  budget{burst: dialBurst, refill: dialRefill},
	}

	n.directory = newDirectory(c, n.counters, n.revisions)
	n.revisions.interval = n.directory.batchInterval
	n.records = newRecords(c, n.directory, n.counters, n.revisions)
	n.journaledNodes = n.journal.read(n.records.restore)

	n.backlog = newBacklog(n.directory)
	n.liveness = newLiveness(n.directory, n.revisions, n.life)
	if c.CannotProbe != nil {
		n.liveness.cannotProbe = c.CannotProbe
	}
	members, err := newMembership(c, w, n.directory, n.liveness)
	if err != nil {
		return nil, err
	}
	n.membership = members
	n.pushes = newPushes(c, n.life, n.directory, n.records, n.liveness, n.backlog, n.membership)

	n.setCallbacks()
	c.Paths.Attach(prober{n})
	return n, nil
}

// setCallbacks lets the backlog and liveness call the components that are created after them.
func (n *Node) setCallbacks() {
	n.backlog.ping = n.pushes.ping
	n.backlog.exchange = func(ctx context.Context, id overlay.NodeID) error {
		return n.exchange(ctx, id, exchangeDialTimeout)
	}
	n.backlog.compare = func(ctx context.Context, id overlay.NodeID) error {
		return n.catchUp(ctx, id, n.backlog.now(), n.records.syncingLease())
	}

	n.liveness.probe = n.probe
	n.membership.onLatePing = n.checkLatePing
	n.liveness.onMissed = func(id overlay.NodeID) {
		// memberlist's next ping of this node may be minutes away, and it is suspect until then.
		n.backlog.add(id)
	}
	n.liveness.onSuspended = func(id overlay.NodeID) {
		// From now on the backlog pings it, which is cheaper and faster than dialing.
		n.pushes.giveUp(id)
		n.backlog.add(id)
	}
}

func (n *Node) memberlistConfig() *memberlist.Config {
	c := n.membership.config(n.Config)
	d := delegate{n}
	c.Delegate, c.Events, c.Alive, c.Ping = d, d, d, d
	return c
}

// Run serves until ctx is done and then closes the port. It does not announce that it is leaving,
// so that a restart is noticed only briefly.
func (n *Node) Run(ctx context.Context) error {
	tasks := []func(context.Context){
		n.readInbox,
		n.readInbox, // two readers; the order of packets does not matter
		n.serveExchanges,
		n.runAntiEntropy,
		n.backlog.run,
		func(ctx context.Context) { n.journal.run(ctx, n.records) },
	}

	n.Paths.Start()
	g, ctx := errgroup.WithContext(ctx)
	for _, task := range tasks {
		g.Go(func() error {
			task(ctx)
			return nil
		})
	}
	g.Go(func() error {
		<-ctx.Done()
		return n.Close()
	})
	return g.Wait()
}

// Close stops memberlist and closes the port. It is needed only if Run is not called.
func (n *Node) Close() error {
	n.Paths.Stop()
	n.life.end()
	defer n.life.wait()
	if err := n.membership.stop(); err != nil {
		return err
	}
	return n.wire.Shutdown()
}

// JoinNode contacts a node that memberlist does not know, at the first of addrs that responds. If
// none does, the node counts as dead until memberlist reports it alive.
func (n *Node) JoinNode(ctx context.Context, id overlay.NodeID, addrs []netip.AddrPort) error {
	var err error
	for _, at := range addrs {
		if ctx.Err() != nil || at == n.Advertised() {
			continue
		}
		if err = n.joinAt(id, at); err == nil {
			break
		}
	}
	if err == nil || ctx.Err() != nil {
		return err
	}

	n.liveness.markDead(id)
	// memberlist may have found the node in the meantime. After this check, its own event clears
	// the mark.
	if n.IsMember(id) {
		n.liveness.markAlive(id)
	}
	return err
}

// SetSelf replaces this node's record and pushes it to all members, retrying until they acknowledge
// it.
func (n *Node) SetSelf(signed overlay.SignedNode) error {
	_, hadRecord := n.Record(n.Self)
	if err := n.directory.merge(signed, true); err != nil {
		return err
	}

	audience := n.directory.others()
	if !hadRecord {
		maps.Copy(audience, n.earlyAudience())
	}
	n.pushes.publishNodes(audience, frame{Nodes: []overlay.SignedNode{signed}})

	if !hadRecord { // later ones are only pushed, because every member would relay them several times
		n.membership.update()
	}
	return nil
}

// ResumeSelf sets this node's record to one that it published before a restart, without pushing it.
// A peer that lacks it finds out when the two next compare their records.
func (n *Node) ResumeSelf(signed overlay.SignedNode) error {
	if err := n.directory.merge(signed, true); err != nil {
		return err
	}
	n.membership.update()
	return nil
}

// Introduce fetches all node records from a member and then pushes this node's record to every
// node, so that none of them has to wait for anti-entropy.
func (n *Node) Introduce(ctx context.Context, to overlay.NodeID) error {
	if err := n.exchange(ctx, to, exchangeTimeout); err != nil {
		return err
	}

	rest := n.directory.others()
	early := n.earlyAudience()
	maps.DeleteFunc(rest, func(id overlay.NodeID, _ bool) bool { return early[id] })
	n.pushes.publishNodes(rest, frame{Nodes: []overlay.SignedNode{n.SignedNodes()[n.Self]}})
	return nil
}

// TakeJournaledNodes returns the node records that this node had when it last stopped, including its own.
// They are unverified, and after a power failure they may be outdated. Call it once, before Run.
func (n *Node) TakeJournaledNodes() map[overlay.NodeID]overlay.SignedNode {
	nodes := n.journaledNodes
	n.journaledNodes = nil
	return nodes
}

// AddNodes adds other nodes' records from another source, such as this node's disk.
func (n *Node) AddNodes(nodes []overlay.SignedNode) { n.mergeNodes(frame{Nodes: nodes}) }

// RestoreRemovals applies the removals that this node knew before a restart, without relaying them. A
// peer that lacks one finds out when the two next compare their records.
func (n *Node) RestoreRemovals(removals []overlay.Signed) { n.mergeNodes(frame{Removals: removals}) }

// removalFanOut is the number of nodes to which a worker relays a removal.
const removalFanOut = 16

// AddRemoval applies a signed removal and relays it, for the sake of nodes that reach no manager. A
// manager relays it to all nodes. Workers get it at the same time, so each relays it only to a few.
func (n *Node) AddRemoval(signed overlay.Signed) error {
	isNew, err := n.mergeRemoval(signed)
	if err != nil || !isNew {
		return err
	}

	audience := n.directory.others()
	if !n.records.isManager() {
		ids := slices.Collect(maps.Keys(audience))
		for _, i := range rand.Perm(len(ids))[min(removalFanOut, len(ids)):] {
			delete(audience, ids[i])
		}
	}
	n.pushes.publishNodes(audience, frame{Removals: []overlay.Signed{signed}})
	return nil
}

// mergeNodes merges the node records and removals of a frame.
func (n *Node) mergeNodes(f frame) {
	for _, s := range f.Removals {
		_, _ = n.mergeRemoval(s) // errors are counted
	}

	if len(f.Nodes) >= bulkSize { // concurrent exchanges often deliver the same records
		n.records.bulkMu.Lock()
		defer n.records.bulkMu.Unlock()
	}
	for _, s := range f.Nodes {
		_ = n.directory.merge(s, false) // errors are counted
	}
}

// mergeRemoval deletes a removed node from all components. The directory goes first, because the
// others consult it to reject further input about the node.
func (n *Node) mergeRemoval(s overlay.Signed) (isNew bool, err error) {
	id, isNew, err := n.directory.remove(s)
	if isNew {
		n.records.dropOwner(id)
		n.pushes.giveUp(id)
		n.liveness.forget(id)
		n.backlog.forget(id)
		n.Paths.Forget(id)
		n.mtus.forget(id)
	}
	return isNew, err
}

// Publish stores this node's own records and pushes them to the participants and the managers. It
// publishes nothing if any record would exceed the limits that peers enforce. It returns when every
// live peer has acknowledged, or when ctx is done, with the peers that have not. The push to those
// is retried for a while, and then left to an exchange. It waits only briefly for peers that seem
// to be down, and not at all for suspended ones.
func (n *Node) Publish(
	ctx context.Context, network overlay.NetworkID, records []overlay.Signed, lease overlay.Signed,
) (unacked []overlay.NodeID, err error) {
	claims, err := n.records.addOwn(network, records, lease)
	if err != nil {
		return nil, err
	}
	return n.pushes.publish(ctx, network, claims, anyPeer), nil
}

// PublishToParticipants is like Publish, but waits neither for the peers in except, nor for managers that
// do not participate in the network. They still get the records.
func (n *Node) PublishToParticipants(
	ctx context.Context, network overlay.NetworkID, records []overlay.Signed, lease overlay.Signed,
	except []overlay.NodeID,
) (unacked []overlay.NodeID, err error) {
	claims, err := n.records.addOwn(network, records, lease)
	if err != nil {
		return nil, err
	}

	isAwaited := func(id overlay.NodeID) bool {
		return n.records.isParticipant(network, id) && !slices.Contains(except, id)
	}
	return n.pushes.publish(ctx, network, claims, isAwaited), nil
}

// Peers returns the status of the other nodes, sorted by name. A suspect is a member that does not
// respond to this node.
func (n *Node) Peers() []overlay.PeerStatus {
	var peers []overlay.PeerStatus
	for id := range n.directory.others() {
		if p, ok := n.PeerStatus(id); ok {
			peers = append(peers, p)
		}
	}

	slices.SortFunc(peers, func(x, y overlay.PeerStatus) int {
		return cmp.Or(strings.Compare(x.Name, y.Name), strings.Compare(string(x.Node), string(y.Node)))
	})
	return peers
}

// PeerStatus returns the status of another node. It reports false until that node's record arrives.
func (n *Node) PeerStatus(id overlay.NodeID) (status overlay.PeerStatus, ok bool) {
	record, ok := n.directory.Record(id)
	if !ok || id == n.Self {
		return status, false
	}

	status = overlay.PeerStatus{Node: id, Name: n.directory.name(id), Addr: overlay.DisplayAddr(record.Gossip)}
	n.liveness.describe(&status)
	status.Path = n.Paths.Describe(status)
	return status, true
}

// PeersVersion returns a number that changes when a node record or the state of a peer does.
func (n *Node) PeersVersion() uint64 { return n.directory.version.Load() + n.liveness.version.Load() }

// PeerRoutes returns the routes that differ from the assumed ones. Changed signals when they change.
func (n *Node) PeerRoutes() map[overlay.NodeID]pair.Use { return n.Paths.Routes() }

// RoundTrip returns the longest round-trip time to any peer, or 0 if none is known.
func (n *Node) RoundTrip() time.Duration { return n.trips.Longest() }

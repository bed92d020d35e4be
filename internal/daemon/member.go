//go:build linux

package daemon

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/control"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/gossip"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/agent/localnet"
	"github.com/heddle-net/heddle/overlay/agent/store"
	"github.com/heddle-net/heddle/overlay/agent/wgkeys"
	"github.com/heddle-net/heddle/overlay/floatingip"
)

// member is what a node runs while it is in a cluster. It is built in the order of its
// fields, each from what came before, and stopped in the reverse.
type member struct {
	core       *core
	membership *membership
	log        *slog.Logger
	at         store.Addresses
	cred       *pki.Credentials
	port       *control.Port
	client     *rpc.Client
	others     *rpc.Holders // all nodes, to read them
	events     *clusterEvents
	role       *role
	watcher    *rpc.Watcher
	gossip     atomic.Pointer[gossip.Node] // a manager asks for it before it is there
	tunnels    *wgkeys.Rotator
	agent      *agent.Agent
	holder     atomic.Pointer[agent.Agent] // the same, for managers, who may ask before it is there

	floating *floatingip.Keeper

	record  *nodeRecord
	trusted atomic.Pointer[trusted]
	keying  sync.Mutex // one change of gossip's keys at a time
	tasks   tasks

	certifying sync.Mutex // one change of the certificate at a time
}

// trusted is the trust of the facts that it was made from.
type trusted struct {
	facts *overlay.Facts
	trust overlay.Trust
}

// openMember opens the control port with an identity. It starts nothing.
func (ms *membership) openMember(
	id pki.Identity, at store.Addresses, managers []rpc.Manager,
) (m *member, err error) {
	m = &member{core: ms.core, membership: ms, log: ms.core.log, at: at, tasks: tasks{failed: ms.core.fail}}
	m.role, m.record = &role{m: m}, &nodeRecord{m: m}
	if m.cred, err = pki.NewCredentials(id, m.revokedAt(), time.Now); err != nil {
		return nil, err
	}
	m.port, err = control.Listen(netip.AddrPortFrom(at.Listen, ms.core.cfg.ControlPort), m.cred, ms.core.log)
	if err != nil {
		return nil, err
	}
	m.tasks.atStop(func() { _ = m.port.Close() })
	m.client = rpc.NewClient(id.Node, m.cred, managers)
	m.client.Where, m.client.Leads = m.where, m.role.leads
	m.tasks.atStop(m.client.Close)
	m.others = rpc.NewHolders(m.cred, nil, m.controlAt)
	m.tasks.atStop(m.others.Close)
	m.events = newClusterEvents(m)
	m.tasks.atStop(m.events.all.Close)
	return m, nil
}

// revokedAt judges certificates by the facts, and by removals that others tell: a manager that was
// removed does not pass on its own.
func (m *member) revokedAt() func(pki.Subject) bool {
	byFacts := pki.RevokedBy(m.facts,
		func(revision uint64) bool { return m.watcher.Lacks(revision) })
	return func(s pki.Subject) bool {
		g := m.gossip.Load()
		return g != nil && g.Removed(s.Node) || byFacts(s)
	}
}

// build makes the parts that need facts: the first ones, or with nil those on the disk.
func (m *member) build(first *overlay.Facts) error {
	id := m.cred.Identity()
	var err error
	m.watcher, err = rpc.NewWatcher(rpc.WatcherConfig{
		Self: id.Node, Client: m.client, Store: m.core.store, First: first, Log: m.log,
	})
	if err != nil {
		return err
	}
	f := m.facts()
	g, err := gossip.New(gossip.Config{
		Self: id.Node, Label: f.Cluster, Keys: f.GossipKeys,
		Bind:      netip.AddrPortFrom(m.at.Listen, m.core.cfg.GossipPort),
		Advertise: netip.AddrPortFrom(m.at.Advertise, m.core.cfg.GossipPort),
		Server:    m.cred.PeerServer, Client: m.cred.PeerClient, Peer: pki.Peer, Trust: m.trust,
		Hello: m.core.hello(), Log: m.log,
	})
	if err != nil {
		return err
	}
	m.gossip.Store(g)
	m.tasks.atStop(func() { _ = g.Close() }) // in case it never runs
	m.tunnels, err = wgkeys.Open(wgkeys.Config{
		Kernel: m.core.kernel, Store: m.core.store, Ports: m.core.cfg.WireGuardPorts(), Log: m.log,
		Nodes: g.Nodes, Announce: func() error { return m.record.update(0) },
	})
	if err != nil {
		return err
	}
	others, err := m.core.store.LoadNodes()
	if err != nil {
		return err
	}
	g.AddNodes(rowsFirst(others, f.Nodes))
	if err := m.record.update(0); err != nil {
		return err
	}
	if l := m.membership.alone(); l != nil {
		l.stop() // what it has is taken over from the disk
	}
	c, err := m.core.agentConfig(id, f.Nodes[id.Node].Name)
	if err != nil {
		return err
	}
	c.Underlay, c.Tunnels = m.at.Underlay, m.tunnels
	c.Facts = localnet.Facts{Networks: m.core.own, Cluster: m.facts}
	c.Control = localnet.Control{Networks: m.core.own, Cluster: controlOf{m}}
	c.Peers = localnet.Peers{Peers: g, Own: m.core.own}
	m.floating = m.newFloating()
	m.agent, err = agent.New(c)
	m.holder.Store(m.agent)
	return err
}

// answer starts the control port and what answers there. manager is one that is open already, or
// nil.
func (m *member) answer(manager *cluster.Manager) {
	if manager == nil {
		manager = m.setBack()
	}
	m.role.become(m.cred.Subject().Role, manager) // what it says before there are facts
	m.tasks.start("control port", m.port.Run)
	m.tasks.atStop(m.role.stop)
}

// run starts what build made. An error of a part that the node can't do without ends the daemon,
// which its supervisor starts again.
func (m *member) run() {
	m.tasks.start("facts", m.watcher.Run)
	m.tasks.start("gossip", m.gossip.Load().Run)
	m.tasks.start("agent", m.agent.Run)
	m.tasks.start("WireGuard keys", m.tunnels.Run)
	m.tasks.start("news", m.follow)
	m.tasks.start("events", (&reporter{m: m}).run)
	m.tasks.start("contact", (&contact{m: m, kept: map[overlay.NodeID]string{}}).run)
	m.tasks.start("epoch", m.heedEpoch)
	m.tasks.start("certificate", m.renew)
	m.tasks.start("address", m.register)
	m.tasks.start("node record", m.record.reassert)
	m.tasks.start("votes for floating addresses", m.floating.Candidate.Run)
	m.tasks.start("floating addresses", m.floating.Run)
	m.role.follow(context.Background())
}

// stop ends all parts and waits for them. The kernel's state stays.
func (m *member) stop() { m.tasks.stop() }

// facts are the newest ones, or nil before there are any.
func (m *member) facts() *overlay.Facts {
	if m.watcher == nil {
		return nil
	}
	return m.watcher.Facts()
}

func (m *member) place() overlay.Place { return m.cred.Identity().Place }

// trust is what the newest facts let this node check. It is made once for each.
func (m *member) trust() overlay.Trust {
	f := m.facts()
	t := m.trusted.Load()
	if t == nil || t.facts != f {
		t = &trusted{f, f.Trust()}
		m.trusted.Store(t)
	}
	return t.trust
}

// self is this node's row; ok is false when it was removed.
func (m *member) self() (row overlay.Node, ok bool) {
	f, id := m.facts(), m.cred.Identity().Node
	row, ok = f.Nodes[id]
	return row, ok && !f.Removed(id)
}

// roleEvery is how often a node tries to take on its role while the managers do not answer.
const roleEvery = time.Second

// follow passes on what the facts change: to gossip, to the role, to the agent.
func (m *member) follow(ctx context.Context) error {
	for {
		f, g := m.facts(), m.gossip.Load()
		if err := m.takeGossipKeys(); err != nil {
			m.log.Error("take over the gossip keys", "err", err)
		}
		for _, s := range f.Removals {
			_ = g.AddRemoval(s) // counted
		}
		var again <-chan time.Time
		if !m.role.follow(ctx) || !m.role.heedLock() {
			again = time.After(roleEvery)
		}
		m.core.own.News.Send()
		m.membership.news()
		select {
		case <-ctx.Done():
			return nil
		case <-m.watcher.Changed():
		case <-again:
		}
	}
}

//go:build linux

package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/daemon/advertise"
	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
	"github.com/heddle-net/heddle/overlay/calls/rows"
	"github.com/heddle-net/heddle/overlay/event/changes"
)

// chooseAddresses resolves r against the host's addresses.
func (ms *membership) chooseAddresses(r advertise.Request) (at store.Addresses, err error) {
	host, err := ms.core.candidates()
	if err != nil {
		return at, err
	}
	r.Source = routeSource
	return advertise.Choose(r, host)
}

// routeSource returns the source address of the host's route to an address, or the zero value.
// Connecting a UDP socket sends no packet.
func routeSource(to netip.Addr) netip.Addr {
	const discardPort = 9
	c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, discardPort)))
	if err != nil {
		return netip.Addr{}
	}
	defer c.Close()
	return c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
}

// nodeName returns the hostname, and an error if it is not a valid node name.
func nodeName() (string, error) {
	name, err := os.Hostname()
	if err != nil {
		return "", overlay.Errorf(overlay.Internal, "failed to get the hostname: %w", err)
	}
	return name, overlay.ValidateName("node", name)
}

// hostPort adds port to a user-supplied address that has none.
func hostPort(s string, port uint16) string {
	if a, err := netip.ParseAddr(advertise.Unbracket(s)); err == nil {
		return netip.AddrPortFrom(a, port).String()
	}
	if _, _, err := net.SplitHostPort(s); err == nil {
		return s
	}
	return net.JoinHostPort(s, strconv.Itoa(int(port)))
}

// finishJoin builds, persists and starts a member that has just entered a cluster.
func (ms *membership) finishJoin(m *member, first *overlay.ClusterState) error {
	if err := ms.core.store.SaveAddresses(m.addrs); err != nil {
		return err
	}
	if err := m.build(first); err != nil {
		return err
	}
	if err := ms.core.saveIdentity(m.cred.Identity()); err != nil {
		return err
	}
	ms.activate(m)
	self, _ := m.self()
	report(m.log, changes.Change{
		Sentence: fmt.Sprintf("this node joined cluster %.12s as a %s", first.Cluster, self.Role),
		Event:    changes.Member(self, "joined"),
	})
	return nil
}

// Join adds this node to a cluster through the first reachable manager in r.
func (ms *membership) Join(
	ctx context.Context, r overlay.JoinRequest,
) (reply overlay.MemberReply, err error) {
	end, err := ms.beginChange()
	if err != nil {
		return reply, err
	}
	defer end()
	if err := ms.checkNotMember(); err != nil {
		return reply, err
	}
	defer func() { err = errors.Join(err, ms.resumeStandalone()) }()
	token, err := pki.ParseToken(r.Token)
	if err != nil {
		return reply, err
	}
	if len(r.Managers) == 0 {
		return reply, overlay.Errorf(overlay.Invalid,
			"no manager address given; run `heddle join HOST --token T`")
	}
	var last error
	for _, host := range r.Managers {
		to := hostPort(host, ms.core.cfg.ControlPort)
		httpjson.Waiting(ctx, "manager "+to)
		c, err := rpc.DialJoin(ctx, to, token)
		if err != nil {
			last = err
			continue
		}
		t, err := fetchJoinTerms(ctx, c)
		if err != nil {
			return reply, err
		}
		if c, err = rpc.DialJoin(ctx, to, token); err != nil {
			return reply, err
		}
		defer c.Close()
		return ms.join(ctx, c, r, t)
	}
	return reply, last
}

func (ms *membership) join(
	ctx context.Context, c *rpc.JoinConn, r overlay.JoinRequest, t joinTerms,
) (reply overlay.MemberReply, err error) {
	at, err := ms.chooseAddresses(advertise.Request{
		Command: "join", Found: c.Local(), Seen: t.Source, Advertise: r.AdvertiseAddr,
		Listen: r.ListenAddr, DataPath: r.DataPathAddr, Six: t.dataPathIPv6(),
	})
	if err != nil {
		return reply, err
	}
	id, self, err := ms.prepareNode(at, t.DataPathPort)
	if err != nil {
		return reply, err
	}
	timeout := readyTimeout + readyTrips*c.RoundTrip() // the request closes c
	answer, warnings, err := ms.requestAdmission(ctx, c, at, t, rpc.JoinRequest{
		V: 1, Node: self.ID, Key: self.Key, Name: self.Name, Hello: ms.core.hello(),
		Control: self.Control, Gossip: self.Gossip,
	}, r.AdvertiseAddr != "")
	if err != nil {
		return reply, err
	}
	if id, err = id.Joined(answer.Place, answer.Cert, answer.CA); err != nil {
		return reply, err
	}
	m, err := ms.openMember(id, at, rpc.Managers(&answer.ClusterState))
	if err != nil {
		return reply, err
	}
	if answer.Node.Role == overlay.Manager {
		err = cluster.Forget(ms.core.raftDir()) // left by an earlier membership
	}
	if err == nil {
		m.serveControl(nil)
		err = ms.finishJoin(m, &answer.ClusterState)
	}
	if err != nil {
		m.stop()
		return reply, err
	}
	reply.Node, reply.Role, reply.Warnings = id.Node, answer.Node.Role, warnings
	m.introduceBehindNAT(ctx, c.Remote())
	reply.Warnings = append(reply.Warnings, ms.awaitPeers(ctx, m, timeout)...)
	reply.Warnings = append(reply.Warnings, m.cleartextWarnings()...)
	return reply, nil
}

// cleartextWarnings returns a warning if this node would reach other nodes at public addresses in
// the cluster's unencrypted networks.
func (m *member) cleartextWarnings() []string {
	if m.isNATed() { // it cannot use them
		return nil
	}
	f := m.state()
	public := rows.PublicPeers(m.cred.Identity().Node, f.Nodes, m.gossip.Load().Record)
	var names []string
	for _, n := range f.All() {
		if rows.IsCleartext(n) {
			names = append(names, n.Name)
		}
	}
	slices.Sort(names)
	return rows.Cleartext(names, public)
}

// awaitPeers waits for contact with another node. It returns warnings about problems that may keep
// this node from working.
func (ms *membership) awaitPeers(ctx context.Context, m *member, timeout time.Duration) (warnings []string) {
	httpjson.Waiting(ctx, "another node to respond")
	if m.isNATed() && !m.awaitRelays(ctx, timeout) {
		warnings = append(warnings,
			fmt.Sprintf("this node → relays, %d/tcp: no response yet; run `heddle doctor` to find the cause", ms.core.cfg.ControlPort))
	}
	if !m.awaitReady(ctx, timeout) {
		warnings = append(warnings,
			fmt.Sprintf("this node → other nodes, %d/tcp and %d/udp: no response yet; open these ports on the other nodes and check `heddle status`",
				ms.core.cfg.GossipPort, ms.core.cfg.GossipPort))
	}
	return slices.Concat(warnings, m.gossip.Load().Conflicts(), ms.core.localNets.NameConflicts(m.networkNames()))
}

// readyTimeout is how long a join waits for contact with another node. The join succeeds even
// without it; `heddle status` shows which nodes are reachable.
const readyTimeout = 5 * time.Second

// readyTrips is the number of round trips to the manager that are added to readyTimeout.
const readyTrips = 20

// awaitReady waits until this node has contacted a manager and, if it is a manager itself, has
// become a voter. It reports whether that happened. A manager is preferred because it knows every
// node's address. After the timeout any peer is accepted, although it may only just have joined.
func (m *member) awaitReady(ctx context.Context, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	votes := func() bool { return m.role.running() == nil || m.role.running().Voter() }
	met, manager := false, false
	for {
		for _, p := range m.gossip.Load().Peers() {
			manages := m.state().Nodes[p.Node].Role == overlay.Manager
			if p.State == "alive" && !manager && (manages || !met) &&
				m.gossip.Load().Introduce(ctx, p.Node) == nil {
				if met, manager = true, manages; manager {
					m.announceToManagers(ctx)
				}
			}
		}
		if manager && votes() {
			return true
		}
		select {
		case <-ctx.Done():
			return met && votes()
		case <-tick.C:
		}
	}
}

// announceTimeout is how long a join waits for the slowest manager.
const announceTimeout = 250 * time.Millisecond

// announceToManagers joins the gossip membership through every manager, so that each lists this
// node as ready at once. The others would otherwise wait for a gossip round, or for their next
// attempt to reconnect if the round missed them.
func (m *member) announceToManagers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, announceTimeout)
	defer cancel()
	g, managers := m.gossip.Load(), m.state().Managers()
	done := make(chan error, len(managers))
	for _, n := range managers {
		go func() { done <- g.Join(ctx, []netip.AddrPort{n.Gossip}) }() // memberlist has its own timeout
	}
	for range managers {
		select {
		case <-done: // gossip repairs failures
		case <-ctx.Done():
			return
		}
	}
}

// prepareNode is the common first step of init, join and restore. It checks that this node's ports
// are free, and returns its identity and the description under which it enters the cluster.
func (ms *membership) prepareNode(
	at store.Addresses, dataPathPort uint16,
) (id pki.Identity, self cluster.NewNode, err error) {
	if err := ms.checkPorts(at, dataPathPort); err != nil {
		return id, self, err
	}
	name, err := nodeName()
	if err != nil {
		return id, self, err
	}
	if id, err = ms.core.identity(); err != nil {
		return id, self, err
	}
	return id, ms.core.newNode(id, name, at), nil
}

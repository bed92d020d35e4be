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
	"github.com/heddle-net/heddle/overlay/event/changes"
)

// addresses are those that a request means.
func (ms *membership) addresses(r advertise.Request) (at store.Addresses, err error) {
	host, err := ms.core.candidates()
	if err != nil {
		return at, err
	}
	return advertise.Choose(r, host)
}

// nodeName is the host's name, as far as a node may have it.
func nodeName() (string, error) {
	name, err := os.Hostname()
	if err != nil {
		return "", overlay.Errorf(overlay.Internal, "read the host's name: %w", err)
	}
	return name, overlay.ValidateName("node", name)
}

// hostPort is a manager's address as a user types it, with the control port where none is
// given.
func hostPort(s string, port uint16) string {
	if a, err := netip.ParseAddr(s); err == nil {
		return netip.AddrPortFrom(a, port).String()
	}
	if _, _, err := net.SplitHostPort(s); err == nil {
		return s
	}
	return net.JoinHostPort(s, strconv.Itoa(int(port)))
}

// settle completes a member that has just come into a cluster, and keeps it on the disk.
func (ms *membership) settle(m *member, first *overlay.Facts) error {
	if err := ms.core.store.SaveAddresses(m.at); err != nil {
		return err
	}
	if err := m.build(first); err != nil {
		return err
	}
	if err := ms.core.saveIdentity(m.cred.Identity()); err != nil {
		return err
	}
	ms.become(m)
	self, _ := m.self()
	report(m.log, changes.Change{
		Sentence: fmt.Sprintf("this node is in cluster %.12s as a %s", first.Cluster, self.Role),
		Event:    changes.Member(self, "joined"),
	})
	return nil
}

// Join brings this node into a cluster, by the first manager that answers.
func (ms *membership) Join(
	ctx context.Context, r overlay.JoinRequest,
) (reply overlay.MemberReply, err error) {
	end, err := ms.beginChange()
	if err != nil {
		return reply, err
	}
	defer end()
	if err := ms.outside(); err != nil {
		return reply, err
	}
	defer func() { err = errors.Join(err, ms.stayAlone()) }()
	token, err := pki.ParseToken(r.Token)
	if err != nil {
		return reply, err
	}
	if len(r.Managers) == 0 {
		return reply, overlay.Errorf(overlay.Invalid,
			"join which cluster? name a manager, as in `heddle join HOST --token T`")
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
		t, err := termsOf(ctx, c)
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
	ctx context.Context, c *rpc.JoinConn, r overlay.JoinRequest, t terms,
) (reply overlay.MemberReply, err error) {
	at, err := ms.addresses(advertise.Request{
		Command: "join", Found: c.Local(), Advertise: r.AdvertiseAddr, Listen: r.ListenAddr,
		DataPath: r.DataPathAddr, Six: t.six(),
	})
	if err != nil {
		return reply, err
	}
	id, self, err := ms.prepareNode(at, t.DataPathPort)
	if err != nil {
		return reply, err
	}
	if reply.Warnings, err = show(ctx, c, at, t, r.AdvertiseAddr != ""); err != nil {
		return reply, err
	}
	answer, err := ms.ask(ctx, c, at, t, rpc.JoinRequest{
		V: 1, Node: self.ID, Key: self.Key, Name: self.Name, Hello: ms.core.hello(),
		Control: self.Control, Gossip: self.Gossip,
	})
	if err != nil {
		return reply, err
	}
	if id, err = id.Joined(answer.Place, answer.Cert, answer.CA); err != nil {
		return reply, err
	}
	m, err := ms.openMember(id, at, rpc.Managers(&answer.Facts))
	if err != nil {
		return reply, err
	}
	if answer.Node.Role == overlay.Manager {
		err = cluster.Forget(ms.core.raftDir()) // of an earlier life
	}
	if err == nil {
		m.answer(nil)
		err = ms.settle(m, &answer.Facts)
	}
	if err != nil {
		m.stop()
		return reply, err
	}
	reply.Node, reply.Role = id.Node, answer.Node.Role
	reply.Warnings = append(reply.Warnings, ms.awaitOthers(ctx, m)...)
	return reply, nil
}

// awaitOthers waits for the first other member to answer. It returns what may keep this one from
// being of use.
func (ms *membership) awaitOthers(ctx context.Context, m *member) (warnings []string) {
	httpjson.Waiting(ctx, "the first other member to answer")
	if !m.ready(ctx) {
		warnings = append(warnings,
			fmt.Sprintf("this node → others, %d/tcp and %d/udp: nobody answers yet; open these ports on the other nodes, and look at `heddle status`",
				ms.core.cfg.GossipPort, ms.core.cfg.GossipPort))
	}
	return slices.Concat(warnings, m.gossip.Load().Conflicts(), ms.core.own.Twins(m.names()))
}

// readyTime is how long a join waits for contact with another member, without which it is
// still a join: `heddle status` shows who answers.
const readyTime = 5 * time.Second

// ready waits until this node is in contact and, as a manager, has its vote. False says that it
// waited in vain. A manager knows where all nodes are; another node may have come in at the same
// time, and does for want of one.
func (m *member) ready(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, readyTime)
	defer cancel()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	votes := func() bool { return m.role.running() == nil || m.role.running().Voter() }
	met, manager := false, false
	for {
		for _, p := range m.gossip.Load().Peers() {
			manages := m.facts().Nodes[p.Node].Role == overlay.Manager
			if p.State == "alive" && !manager && (manages || !met) &&
				m.gossip.Load().Introduce(ctx, p.Node) == nil {
				met, manager = true, manages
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

// prepareNode is the common first step of init, join and restore. It checks that this node's ports
// are free, and returns its identity and the description under which it enters the cluster.
func (ms *membership) prepareNode(
	at store.Addresses, dataPathPort uint16,
) (id pki.Identity, self cluster.NewNode, err error) {
	if err := ms.free(at, dataPathPort); err != nil {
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

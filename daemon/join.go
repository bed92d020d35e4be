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

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/daemon/advertise"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
	"github.com/heddle-net/heddle/overlay/calls/rows"
	"github.com/heddle-net/heddle/overlay/event/changes"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// nodeName returns the hostname, and an error if it is not a valid node name.
func nodeName() (string, error) {
	name, err := os.Hostname()
	if err != nil {
		return "", overlay.Errorf(overlay.Internal, "failed to get the hostname: %w", err)
	}
	return name, overlay.ValidateName("node", name)
}

// hostPort adds port to a user-supplied address that has none.
func hostPort(addr string, port uint16) string {
	if a, err := netip.ParseAddr(advertise.Unbracket(addr)); err == nil {
		return netip.AddrPortFrom(a, port).String()
	}
	if _, _, err := net.SplitHostPort(addr); err == nil {
		return addr
	}
	return net.JoinHostPort(addr, strconv.Itoa(int(port)))
}

// finishJoin builds, persists and starts a member that has just entered a cluster.
func (ms *membership) finishJoin(m *member, initial *overlay.ClusterState) error {
	if err := ms.core.store.SaveAddresses(m.addrs); err != nil {
		return err
	}
	if err := m.build(initial); err != nil {
		return err
	}
	if err := ms.core.saveIdentity(m.cred.Identity()); err != nil {
		return err
	}

	ms.activate(m)
	self, _ := m.self()
	logChange(m.log, changes.Change{
		Sentence: fmt.Sprintf("this node joined cluster %.12s as a %s", initial.Cluster, self.Role),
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
	if m := ms.current(); m != nil && r.IfNotExists {
		return m.matchJoin(ctx, r)
	}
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

	var dialErr error
	for _, host := range r.Managers {
		addr := hostPort(host, ms.core.cfg.ControlPort)
		httpjson.Waiting(ctx, "manager "+addr)
		conn, err := rpc.DialJoin(ctx, addr, token)
		if err != nil {
			dialErr = err
			continue
		}

		terms, err := fetchJoinTerms(ctx, conn)
		if err != nil {
			return reply, err
		}
		conn, terms = preferDataPathFamily(ctx, conn, terms)

		// Fetching the terms has closed the connection.
		if conn, err = conn.Redial(ctx); err != nil {
			return reply, err
		}
		defer conn.Close()
		if reply, err = ms.join(ctx, conn, r, terms); err == nil {
			ms.rememberToken(token, reply.Role)
		}
		return reply, err
	}
	return reply, dialErr
}

// join enters the cluster through the manager at the other end of conn.
func (ms *membership) join(
	ctx context.Context, conn *rpc.JoinConn, r overlay.JoinRequest, terms joinTerms,
) (reply overlay.MemberReply, err error) {
	addrs, err := ms.chooseAddresses(ctx, advertise.Request{
		Command:   "join",
		Default:   conn.Local(),
		Seen:      terms.Source,
		Advertise: r.AdvertiseAddr,
		Listen:    r.ListenAddr,
		DataPath:  r.DataPathAddr,
		IPv6:      &terms.DataPath6,
		AnyFamily: true,
	})
	if err != nil {
		return reply, err
	}
	id, self, err := ms.prepareNode(addrs, terms.DataPathPort)
	if err != nil {
		return reply, err
	}

	timeout := readyTimeout + readyTrips*conn.RoundTrip() // the request closes conn
	request := rpc.JoinRequest{
		V:       1,
		Node:    self.ID,
		Key:     self.Key,
		Name:    self.Name,
		Hello:   ms.core.hello(),
		Control: self.Control,
		Gossip:  self.Gossip,

		Availability: r.Availability,
	}
	explicit := r.AdvertiseAddr != ""
	admission, warnings, err := ms.requestAdmission(ctx, conn, addrs, terms, request, explicit)
	if err != nil {
		return reply, err
	}
	if id, err = id.Joined(admission.Place, admission.Cert, admission.CA); err != nil {
		return reply, err
	}

	m, err := ms.openMember(id, addrs, rpc.Managers(&admission.ClusterState))
	if err != nil {
		return reply, err
	}
	if err := ms.startAdmitted(m, &admission); err != nil {
		m.stop()
		return reply, err
	}

	m.paths.SetHint(conn.ManagerID(), conn.Manager())
	m.introduceBehindNAT(ctx, conn.Remote())
	warnings = append(warnings, ms.awaitPeers(ctx, m, timeout)...)
	warnings = append(warnings, m.cleartextWarnings()...)
	if hostinfo.LacksIPv6() {
		warnings = append(warnings, hostinfo.NoIPv6)
	}
	if got := admission.Node.Availability; r.Availability != "" && got != r.Availability {
		warnings = append(warnings, fmt.Sprintf(
			"this node's availability is %s, because the manager did not apply --availability; run `heddle node update %s --availability %s` on a manager",
			got, self.Name, r.Availability))
	}
	return overlay.MemberReply{Node: id.Node, Role: admission.Node.Role, Warnings: warnings}, nil
}

// startAdmitted starts a member that a manager has just admitted.
func (ms *membership) startAdmitted(m *member, admission *rpc.JoinReply) error {
	if admission.Node.Role == overlay.Manager {
		if err := cluster.Forget(ms.core.raftDir()); err != nil { // left by an earlier membership
			return err
		}
	}
	m.serveControl(nil)
	return ms.finishJoin(m, &admission.ClusterState)
}

// cleartextWarnings returns a warning if this node would reach other nodes at public addresses in
// the cluster's unencrypted networks.
func (m *member) cleartextWarnings() []string {
	if m.isNATed() { // it cannot use them
		return nil
	}

	state := m.state()
	publicPeers := rows.PublicPeers(m.nodeID(), state.Nodes, m.gossip.Load().Record)
	var names []string
	for _, n := range state.All() {
		if rows.IsCleartext(n) {
			names = append(names, n.Name)
		}
	}
	slices.Sort(names)
	return rows.Cleartext(names, publicPeers)
}

// prepareNode is the common first step of init, join and restore. It checks that this node's ports
// are free, and returns its identity and the description under which it enters the cluster.
func (ms *membership) prepareNode(
	addrs store.Addresses, dataPathPort uint16,
) (id pki.Identity, self cluster.NewNode, err error) {
	if err := ms.checkPorts(addrs, dataPathPort); err != nil {
		return id, self, err
	}
	name, err := nodeName()
	if err != nil {
		return id, self, err
	}
	if id, err = ms.core.identity(); err != nil {
		return id, self, err
	}
	return id, ms.core.newNode(id, name, addrs), nil
}

// newNode returns the description under which this node enters a cluster.
func (c *core) newNode(id pki.Identity, name string, addrs store.Addresses) cluster.NewNode {
	return cluster.NewNode{
		ID:      id.Node,
		Key:     id.Public(),
		Name:    name,
		Control: netip.AddrPortFrom(addrs.Advertise, c.cfg.ControlPort),
		Gossip:  netip.AddrPortFrom(addrs.Advertise, c.cfg.GossipPort),
	}
}

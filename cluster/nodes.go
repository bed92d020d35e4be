package cluster

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

// nodes adds, updates and removes nodes.
type nodes struct {
	*consensus
	voters   *voters
	tokens   *tokens
	levels   *levels
	policies *policies

	natJoins sync.RWMutex // see guardNAT
}

// Join adds a node and issues its certificate.
func (ns *nodes) Join(ctx context.Context, r rpc.JoinRequest) (reply rpc.JoinReply, err error) {
	if err := overlay.CheckVersion("join", r.V); err != nil {
		return reply, err
	}
	t := pki.Token{}
	if copy(t.Secret[:], r.Secret) != len(t.Secret) || len(r.Secret) != len(t.Secret) {
		return reply, overlay.Errorf(overlay.Invalid, "join request has no token")
	}
	nodes := ns.state.View().Nodes
	if _, exists := nodes[r.Node]; !exists {
		if err := checkLimit("node", len(nodes), maxNodes); err != nil {
			return reply, err
		}
	}
	var res state.NodeResult
	add := func() (err error) {
		res, err = propose[state.NodeResult](ctx, ns.consensus, "join", state.Join{
			Token: t.Hash(), Now: ns.Now().Unix(),
			Node: state.NewNode{
				ID: r.Node, Key: r.Key, Name: r.Name, Control: r.Control, Gossip: r.Gossip,
			},
		})
		return err
	}
	join := func() error {
		return ns.policies.admitNode(r.Name, r.Hello, func() error { return ns.guardNAT(ctx, r, add) })
	}
	if ns.tokens.roleOf(t) == overlay.Manager {
		record := func(overlay.NodeID) (overlay.NodeRecord, bool) {
			return overlay.NodeRecord{Hello: r.Hello}, true
		}
		err = ns.levels.admit(overlay.Node{Name: r.Name}, record, join)
	} else {
		err = join()
	}
	if err != nil {
		return reply, err
	}
	cert, err := ns.certify(res.Node, res.Revision)
	if err != nil {
		return reply, err
	}
	return rpc.JoinReply{
		V: 1, Node: res.Node, Certificate: cert, ClusterState: *ns.state.StateFor(r.Node), Hello: ns.Hello,
	}, nil
}

// certify issues a certificate for a node's row.
func (ns *nodes) certify(row overlay.Node, revision uint64) (rpc.Certificate, error) {
	v := ns.state.View()
	ca, err := pki.LoadCA(v.CA, v.CAKey)
	if err != nil {
		return rpc.Certificate{}, err
	}
	der, err := ca.Sign(pki.Subject{
		Place: v.Place, Node: row.ID, Role: row.Role, Revision: revision,
	}, row.Key, ns.Now())
	return rpc.Certificate{Place: v.Place, Cert: der, CA: v.CA, Former: v.Former}, err
}

// Renew issues a certificate for the calling node's registered key and current role.
func (ns *nodes) Renew(ctx context.Context) (rpc.Certificate, error) {
	v, node := ns.state.View(), rpc.CallerOf(ctx).Node
	row, ok := v.Nodes[node]
	if !ok {
		return rpc.Certificate{}, overlay.Errorf(overlay.NotFound, "node %s is not in the cluster",
			node.Short())
	}
	return ns.certify(row, v.Revision)
}

// UpdateSelf changes the calling node's addresses.
func (ns *nodes) UpdateSelf(ctx context.Context, a rpc.Addresses) (overlay.Node, error) {
	if err := checkAddressUpdate(ns.state.View().Nodes[rpc.CallerOf(ctx).Node], a); err != nil {
		return overlay.Node{}, err
	}
	res, err := propose[state.NodeResult](ctx, ns.consensus, "self", state.UpdateNode{
		Node: rpc.CallerOf(ctx).Node, Control: a.Control, Gossip: a.Gossip,
	})
	return res.Node, err
}

// Leave removes the calling node, which must have no endpoints.
func (ns *nodes) Leave(ctx context.Context) error {
	row, ok := ns.state.View().Nodes[rpc.CallerOf(ctx).Node]
	if !ok {
		return nil
	}
	if err := ns.voters.demote(ctx, row, "leave"); err != nil {
		return err
	}
	_, err := propose[state.RemovalResult](ctx, ns.consensus, "leave", state.RemoveNode{
		Node: row.ID, Consent: true, Now: ns.Now().Unix(),
	})
	return err
}

// RemoveNode permanently removes another node. A node that is up is removed only with force.
func (ns *nodes) RemoveNode(ctx context.Context, ref string, force bool) error {
	if done, err := ns.alreadyApplied(ctx, "remove"); done {
		return err
	}
	row, err := ns.findNode(ref)
	if err != nil {
		return err
	}
	if row.ID == rpc.CallerOf(ctx).Node {
		return overlay.Errorf(overlay.Invalid, "cannot remove node %s from itself; run `heddle leave` instead",
			row.Name)
	}
	if status, _ := ns.Observer.Peer(row.ID); status == "ready" && !force {
		return overlay.Errorf(overlay.InUse,
			"node %s is up; run `heddle leave` on it, or add --force", row.Name)
	}
	if err := ns.voters.demote(ctx, row, "remove"); err != nil {
		return err
	}
	_, err = propose[state.RemovalResult](ctx, ns.consensus, "remove", state.RemoveNode{
		Node: row.ID, Force: force, Now: ns.Now().Unix(),
	})
	return err
}

// UpdateNode changes a node's labels, availability or role.
func (ns *nodes) UpdateNode(
	ctx context.Context, ref string, u overlay.NodeUpdate,
) (overlay.NodeRow, error) {
	row, err := ns.findNode(ref)
	if err != nil {
		return overlay.NodeRow{}, err
	}
	if len(u.Labels)+len(u.DropLabels) > 0 {
		if _, err := propose[state.NodeResult](ctx, ns.consensus, "labels", state.UpdateNode{
			Node: row.ID, Labels: u.Labels, DropLabels: u.DropLabels,
		}); err != nil {
			return overlay.NodeRow{}, err
		}
	}
	switch u.Availability {
	case "":
	case overlay.Active, overlay.Pause, overlay.Drain:
		res, err := propose[state.NodeResult](ctx, ns.consensus,
			"availability", state.SetAvailability{Node: row.ID, Availability: u.Availability})
		if err != nil {
			return overlay.NodeRow{}, err
		}
		row = res.Node
	default:
		return overlay.NodeRow{}, overlay.Errorf(overlay.Invalid,
			"invalid availability %q; use active, pause or drain", u.Availability)
	}
	switch u.Role {
	case "":
	case overlay.Manager:
		err = ns.promote(ctx, row)
	case overlay.Worker:
		err = ns.voters.demote(ctx, row, "demote")
	default:
		err = overlay.Errorf(overlay.Invalid, "invalid role %q; use manager or worker", u.Role)
	}
	if err != nil {
		return overlay.NodeRow{}, err
	}
	return ns.nodeRow(ns.state.View().Nodes[row.ID], ns.voters.voterStatus()), nil
}

func (ns *nodes) promote(ctx context.Context, row overlay.Node) error {
	if err := checkPromotable(row); err != nil {
		return err
	}
	return ns.levels.admit(row, ns.Observer.Record, func() error {
		_, err := propose[state.NodeResult](ctx, ns.consensus, "role", state.SetRole{
			Node: row.ID, Role: overlay.Manager,
		})
		return err
	})
}

// Nodes returns all nodes, sorted by name.
func (ns *nodes) Nodes(context.Context) ([]overlay.NodeRow, error) {
	votes := ns.voters.voterStatus()
	rows := []overlay.NodeRow{}
	for _, n := range ns.state.View().Nodes {
		rows = append(rows, ns.nodeRow(n, votes))
	}
	slices.SortFunc(rows, func(a, b overlay.NodeRow) int { return cmp.Compare(a.Name, b.Name) })
	return rows, nil
}

func (ns *nodes) nodeRow(n overlay.Node, votes map[overlay.NodeID]bool) overlay.NodeRow {
	r := overlay.NodeRow{
		ID: n.ID, Name: n.Name, Addr: overlay.DisplayAddr(n.Control), Role: n.Role,
		Availability: n.Availability, Number: n.Number, Labels: n.Labels,
	}
	r.Status, r.Version = ns.Observer.Peer(n.ID)
	if n.ID == ns.Self {
		r.Status, r.Version = "ready", ns.Hello.Version
	}
	if record, ok := ns.Observer.Record(n.ID); ok {
		r.Complete(record)
	}
	switch leader, _ := ns.voters.Leader(); {
	case n.Role != overlay.Manager:
	case n.ID == leader:
		r.ManagerStatus = "Leader"
	case votes[n.ID] && r.Status == "ready":
		r.ManagerStatus = "Reachable"
	default:
		r.ManagerStatus = "Unreachable"
	}
	return r
}

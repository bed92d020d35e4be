package cluster

import (
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
	"github.com/heddle-net/heddle/overlay/maintenance"
	backends "github.com/heddle-net/heddle/overlay/services"
)

const (
	rollCallTimeout     = 2 * time.Second
	rollCallConcurrency = 64
)

// DrainIfRedundant drains a node unless a service or the quorum depends on it. The leader handles one such
// request at a time, so that two nodes cannot count on each other.
func (ns *nodes) DrainIfRedundant(ctx context.Context, r overlay.AvailabilityRequest) (overlay.Node, error) {
	row, err := ns.findNode(r.Node)
	if err != nil {
		return overlay.Node{}, err
	}
	caller := rpc.CallerOf(ctx)
	if caller.Role != overlay.Manager && row.ID != caller.Node {
		return overlay.Node{}, overlay.Errorf(overlay.Denied, "a worker can drain only itself; run this command on a manager")
	}

	// Gossip takes seconds to notice a failure, and this manager may have missed records.
	if !ns.rollCall(ctx, row.ID)[row.ID] {
		return overlay.Node{}, overlay.Errorf(overlay.InUse,
			"cannot tell whether %s is redundant, because it does not respond to the leader; nothing was changed, so try again, or omit --if-redundant",
			row.Name)
	}
	asked := ns.redundancyOf(row.ID)
	responded, err := ns.askSubstitutes(ctx, &asked)
	if err != nil {
		return overlay.Node{}, err
	}

	ns.drains.Lock()
	defer ns.drains.Unlock()
	current := ns.redundancyOf(row.ID)
	current.Surveys = asked.Surveys
	if err := current.Check(responded); err != nil {
		return overlay.Node{}, err
	}

	ctx = context.WithoutCancel(ctx) // the next request must see the outcome
	if caller.Role != overlay.Manager {
		return ns.SetOwnAvailability(ctx, overlay.AvailabilityRequest{Availability: overlay.Drain})
	}
	return ns.setAvailability(ctx, row.ID, overlay.Drain)
}

// askSubstitutes returns those of a node's substitutes that respond. If the quorum is at stake, a manager
// must also respond in Raft. It also fills in r.Surveys.
func (ns *nodes) askSubstitutes(ctx context.Context, r *maintenance.Redundancy) (map[overlay.NodeID]bool, error) {
	surveys := make(chan map[overlay.NodeID]maintenance.Survey)
	go func() { surveys <- ns.surveyor.askAll(ctx, *r) }()
	responded := ns.rollCall(ctx, r.Substitutes()...)
	r.Surveys = <-surveys

	if !slices.Contains(r.Voters, r.Node) || r.Check(responded) != nil {
		return responded, nil
	}

	missing, err := ns.voters.raft.MissingFromQuorum(ctx, r.Node)
	for _, id := range missing {
		delete(responded, id)
	}
	return responded, err
}

// rollCall fetches the latest records of nodes, and returns those that have responded.
func (ns *nodes) rollCall(ctx context.Context, ids ...overlay.NodeID) map[overlay.NodeID]bool {
	ctx, cancel := context.WithTimeout(ctx, ns.Latency.Extend(rollCallTimeout, rpc.ReadTrips))
	defer cancel()

	responded := map[overlay.NodeID]bool{}
	var mu sync.Mutex
	var g errgroup.Group
	g.SetLimit(rollCallConcurrency)
	for _, id := range ids {
		g.Go(func() error {
			err := ns.Observer.Refresh(ctx, []overlay.NodeID{id})
			mu.Lock()
			defer mu.Unlock()
			responded[id] = err == nil
			return nil
		})
	}
	_ = g.Wait()
	return responded
}

func (ns *nodes) redundancyOf(node overlay.NodeID) maintenance.Redundancy {
	v := ns.state.View()
	r := maintenance.Redundancy{Node: node, Nodes: v.Nodes}
	for id, isVoter := range ns.voters.voterStatus() {
		if isVoter {
			r.Voters = append(r.Voters, id)
		}
	}

	byNetwork := map[overlay.NetworkID][]overlay.Service{}
	for _, s := range v.Services() {
		byNetwork[s.Network] = append(byNetwork[s.Network], *s)
	}
	for id, defined := range byNetwork {
		n, _ := v.Network(id)
		claims := access.Claims(n.Policy, v.Nodes, ns.Observer.Claims(id))
		found := new(backends.Finder).Next(backends.Input{Services: defined, Claims: claims, Policy: n.Policy})
		r.Networks = append(r.Networks, maintenance.Network{ID: id, Name: n.Name, Services: found})
	}
	return r
}

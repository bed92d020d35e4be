// Package floatingip serves the floating IPs that a node is elected for. It checks for address
// conflicts, configures and announces each address, and drains its connections after it has moved
// to another node.
package floatingip

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/internal/shortage"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/floatingip/election"
	"github.com/heddle-net/heddle/overlay/problem"
)

// Host is the node's kernel, as implemented by datapath/announce.
type Host interface {
	Locate(a netip.Addr, link string) (datapath.Segment, error)
	Respond(a netip.Addr, on datapath.Segment, allowed func() bool) (datapath.Responder, error)
	Accept([]datapath.Floating) error
	Accepted() ([]netip.Addr, error)
	ForwardToPrevious([]datapath.Floating) error
	HasFlows(netip.Addr) (bool, error)
}

// StateSource provides the latest cluster state.
type StateSource interface {
	ClusterState() *overlay.ClusterState
	Await(context.Context, func(*overlay.ClusterState) bool) error
}

// Keeper manages the floating IPs of one node. The caller must also run its Candidate.
type Keeper struct {
	Self      overlay.NodeID
	Cluster   StateSource
	Candidate *election.Candidate
	Host      Host
	Log       *slog.Logger
	// ActiveChanged, if not nil, is called when the result of Active changes.
	ActiveChanged func()

	addresses []*address            // in the order of the cluster state
	synced    *overlay.ClusterState // the state that addresses were last updated from
	written   []datapath.Floating
	writtenAt time.Time
	active    atomic.Pointer[[]netip.Addr]
	problems  atomic.Pointer[[]problem.Problem]
}

// repairEvery is how often the kernel is rewritten, to undo changes by other software.
const repairEvery = time.Second

// Run manages the addresses until ctx is done. The kernel keeps accepting their packets afterwards,
// so that established connections survive.
func (k *Keeper) Run(ctx context.Context) error {
	k.resume()
	for ctx.Err() == nil {
		wait := k.step(k.Cluster.ClusterState())
		if len(k.addresses)+len(k.written) == 0 {
			hasAddresses := func(state *overlay.ClusterState) bool { return len(k.desired(state)) > 0 }
			_ = k.Cluster.Await(ctx, hasAddresses)
			continue
		}

		select {
		case <-ctx.Done():
		case <-k.Candidate.Won:
		case <-time.After(wait):
		}
	}

	for _, a := range k.addresses {
		a.release("the daemon is stopping")
	}
	if len(k.written) == 0 {
		return nil
	}
	return k.Host.ForwardToPrevious(nil)
}

// Problems returns the problems with this node's floating IPs that need an operator's attention.
func (k *Keeper) Problems() []problem.Problem {
	if p := k.problems.Load(); p != nil {
		return *p
	}
	return nil
}

// Active returns the floating IPs of which this node is the active node.
func (k *Keeper) Active() []netip.Addr {
	if p := k.active.Load(); p != nil {
		return *p
	}
	return nil
}

// AwaitRemovals waits until this node has released the floating IPs that the cluster state lacks.
func (k *Keeper) AwaitRemovals(ctx context.Context) error {
	isRemoved := func(addr netip.Addr) bool {
		return !slices.ContainsFunc(k.desired(k.Cluster.ClusterState()),
			func(f overlay.FloatingAddress) bool { return f.Address == addr })
	}
	for slices.ContainsFunc(k.Active(), isRemoved) {
		select {
		case <-ctx.Done():
			return fmt.Errorf("failed to wait for the release of a floating IP: %w", ctx.Err())
		case <-time.After(election.Tick / 4):
		}
	}
	return nil
}

func (k *Keeper) updateActive() {
	var addrs []netip.Addr
	for _, a := range k.addresses {
		if a.phase == active {
			addrs = append(addrs, a.Address)
		}
	}
	if slices.Equal(addrs, k.Active()) {
		return
	}

	k.active.Store(&addrs)
	if k.ActiveChanged != nil {
		k.ActiveChanged()
	}
}

// resume adopts the addresses that the previous daemon left in the kernel.
func (k *Keeper) resume() {
	accepted, err := k.Host.Accepted()
	if err != nil {
		k.Log.Warn("failed to read floating IPs from the kernel; established connections may break", "err", err)
	}

	k.syncAddresses(k.Cluster.ClusterState())
	for _, a := range k.addresses {
		if slices.Contains(accepted, a.Address) {
			a.lastActive = time.Now()
			a.wasLastActive = true
		}
	}
}

func (k *Keeper) desired(state *overlay.ClusterState) []overlay.FloatingAddress {
	if state.Removed(k.Self) {
		return nil
	}
	return state.Floating
}

// syncAddresses updates k.addresses to match the cluster state.
func (k *Keeper) syncAddresses(state *overlay.ClusterState) {
	old := map[netip.Addr]*address{}
	for _, a := range k.addresses {
		old[a.Address] = a
	}

	k.addresses = nil
	for _, spec := range k.desired(state) {
		a := old[spec.Address]
		if a == nil {
			a = &address{keeper: k, lastServed: time.Now()}
		}
		delete(old, spec.Address)
		a.FloatingAddress = spec
		if state != k.synced {
			a.gatewayErr = checkGateway(state, spec, k.Self)
		}
		k.addresses = append(k.addresses, a)
	}

	for _, a := range old {
		a.release("the address was removed")
	}
	k.synced = state
}

// step runs one reconcile pass, and returns the delay until the next.
func (k *Keeper) step(state *overlay.ClusterState) time.Duration {
	k.syncAddresses(state)
	self := state.Nodes[k.Self]

	var accepted []datapath.Floating
	for _, a := range k.addresses {
		a.advance(self)
		if a.accepts() {
			accepted = append(accepted, a.kernelConfig())
		}
	}
	writeErr := k.write(accepted)

	wait := election.Tick
	bids := map[netip.Addr]election.Bid{}
	var problems []problem.Problem
	for _, a := range k.addresses {
		switch a.phase {
		case probing:
			wait = probeTime / minProbes
		case acquiring, active:
			if writeErr != nil {
				a.fail(writeErr)
			} else {
				a.announce()
			}
		}

		bids[a.Address] = a.bid(self)
		problems = append(problems, a.problems()...)
	}

	k.Candidate.Bid(state, bids)
	k.problems.Store(&problems)
	k.updateActive()
	return wait
}

// maxUnrepaired is how long a node that lacks the resources for a repair keeps its addresses. They expire
// in the kernel after 30 seconds at the earliest.
const maxUnrepaired = 20 * time.Second

// write programs the kernel if the addresses have changed or repairEvery has passed.
func (k *Keeper) write(accepted []datapath.Floating) error {
	hasNothingToRepair := len(accepted) == 0 && !k.writtenAt.IsZero()
	repairDue := time.Since(k.writtenAt) >= repairEvery && !hasNothingToRepair
	if !repairDue && slices.Equal(accepted, k.written) {
		return nil
	}

	canWait := func(err error) bool {
		return shortage.Is(err) && slices.Equal(accepted, k.written) && time.Since(k.writtenAt) < maxUnrepaired
	}
	if err := k.Host.ForwardToPrevious(accepted); err != nil && !canWait(err) {
		lasting.Warn(k.Log, repairEvery,
			"failed to set up forwarding to the previous node; connections will break when a floating IP moves here",
			"err", err)
	}
	err := k.Host.Accept(accepted)
	if canWait(err) {
		return nil
	}
	if err != nil {
		return err
	}

	k.written = accepted
	k.writtenAt = time.Now()
	return nil
}

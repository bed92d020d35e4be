// Package floatingip has a node hold the floating addresses that it is elected for: it looks whether
// another machine has one, takes it, says so, and lets its connections finish when it has moved on.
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
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/floatingip/election"
)

// Host is the node's kernel, as datapath/announce has it.
type Host interface {
	Locate(a netip.Addr, link string) (datapath.Segment, error)
	Respond(a netip.Addr, on datapath.Segment, may func() bool) (datapath.Responder, error)
	Accept([]datapath.Floating) error
	Accepted() ([]netip.Addr, error)
	PassOn([]datapath.Floating) error
	HasFlows(netip.Addr) (bool, error)
}

// Facts are the managers' newest.
type Facts interface {
	Facts() *overlay.Facts
	Await(context.Context, func(*overlay.Facts) bool) error
}

// Keeper is that for one node. Its Candidate must run beside it.
type Keeper struct {
	Self      overlay.NodeID
	Facts     Facts
	Candidate *election.Candidate
	Host      Host
	Log       *slog.Logger

	addresses []*address // in the order of the facts
	written   []datapath.Floating
	writtenAt time.Time
	problems  atomic.Pointer[[]string]
}

// repairEvery is how long what others have changed in the kernel may stay so.
const repairEvery = time.Second

// Run works until ctx ends. The kernel goes on taking packets then, for the connections that stand.
func (k *Keeper) Run(ctx context.Context) error {
	k.resume()
	for ctx.Err() == nil {
		wait := k.step(k.Facts.Facts())
		if len(k.addresses)+len(k.written) == 0 {
			_ = k.Facts.Await(ctx, func(f *overlay.Facts) bool { return len(k.wanted(f)) > 0 })
			continue
		}
		select {
		case <-ctx.Done():
		case <-k.Candidate.Won:
		case <-time.After(wait):
		}
	}
	for _, a := range k.addresses {
		a.release("its daemon stops")
	}
	if len(k.written) == 0 {
		return nil
	}
	return k.Host.PassOn(nil)
}

// Problems are what an operator should know of this node's floating addresses.
func (k *Keeper) Problems() []string {
	if p := k.problems.Load(); p != nil {
		return *p
	}
	return nil
}

// resume takes over what an earlier daemon has left in the kernel.
func (k *Keeper) resume() {
	left, err := k.Host.Accepted()
	if err != nil {
		k.Log.Warn("connections at floating addresses may end", "err", err)
	}
	k.follow(k.Facts.Facts())
	for _, a := range k.addresses {
		if slices.Contains(left, a.Address) {
			a.held, a.last = time.Now(), true
		}
	}
}

func (k *Keeper) wanted(f *overlay.Facts) []overlay.FloatingAddress {
	if f.Removed(k.Self) {
		return nil
	}
	return f.Floating
}

// follow makes the addresses those of the facts.
func (k *Keeper) follow(f *overlay.Facts) {
	old := map[netip.Addr]*address{}
	for _, a := range k.addresses {
		old[a.Address] = a
	}
	k.addresses = nil
	for _, def := range k.wanted(f) {
		a := old[def.Address]
		if a == nil {
			a = &address{k: k, served: time.Now()}
		}
		delete(old, def.Address)
		a.FloatingAddress = def
		k.addresses = append(k.addresses, a)
	}
	for _, a := range old {
		a.release("it is removed")
	}
}

// step does what is due, and says how soon the next one is.
func (k *Keeper) step(f *overlay.Facts) time.Duration {
	k.follow(f)
	var accepted []datapath.Floating
	for _, a := range k.addresses {
		a.advance(f.Nodes[k.Self])
		if a.accepts() {
			accepted = append(accepted, a.inKernel())
		}
	}
	err := k.write(accepted)
	wait, bids, problems := election.Tick, map[netip.Addr]election.Bid{}, []string{}
	for _, a := range k.addresses {
		switch {
		case a.phase == idle:
		case a.phase == probing:
			wait = probeTime / 3
		case err != nil:
			a.fail(err)
		default:
			a.announce()
		}
		bids[a.Address] = a.bid(f.Nodes[k.Self])
		if p := a.problem(); p != "" {
			problems = append(problems, fmt.Sprintf("floating address %s: %s", a.Address, p))
		}
	}
	k.Candidate.Bid(f, bids)
	k.problems.Store(&problems)
	return wait
}

// write brings the kernel in line, where something has changed or may have.
func (k *Keeper) write(all []datapath.Floating) error {
	fresh := time.Since(k.writtenAt) < repairEvery || len(all) == 0 && !k.writtenAt.IsZero()
	if fresh && slices.Equal(all, k.written) {
		return nil
	}
	if err := k.Host.PassOn(all); err != nil {
		k.Log.Warn("connections end when a floating address moves here", "err", err)
	}
	if err := k.Host.Accept(all); err != nil {
		return err
	}
	k.written, k.writtenAt = all, time.Now()
	return nil
}

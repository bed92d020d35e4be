//go:build linux

package host

import (
	"context"
	"net/netip"
	"sync/atomic"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/datapath/lb"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/reconcile"
	"github.com/heddle-net/heddle/datapath/standin"
	"github.com/heddle-net/heddle/overlay/plan"
)

// StandIn implements agent.StandIn.
type StandIn struct {
	standin.Host
	kernel   *kernel.Kernel
	fastPath *fastpath.Loop
	balancer *lb.Loop

	reconciler         *reconcile.Loop
	inHost, inNetworks *jobs // of ResetSevered
}

// jobs runs functions concurrently. Unlike a WaitGroup, it allows a start during a wait, which ignores it.
type jobs struct{ last atomic.Pointer[chan struct{}] }

func (j *jobs) start(f func()) {
	done := make(chan struct{})
	earlier := j.last.Swap(&done)
	go func() {
		defer close(done)
		if f(); earlier != nil {
			<-*earlier
		}
	}()
}

func (j *jobs) wait() {
	if last := j.last.Load(); last != nil {
		<-*last
	}
}

// NewStandIn returns the StandIn for a kernel's namespaces.
func NewStandIn(k *kernel.Kernel, reconciler *reconcile.Loop, fastPath *fastpath.Loop, balancer *lb.Loop) StandIn {
	return StandIn{
		Host: k.StandIn(), kernel: k, fastPath: fastPath, balancer: balancer,
		reconciler: reconciler, inHost: &jobs{}, inNetworks: &jobs{},
	}
}

// Release also moves the connection attempts that have no conntrack entry, because they were balanced per socket.
func (s StandIn) Release(ctx context.Context, clients datapath.Clients, backends []datapath.FailedBackend) error {
	s.balancer.Rescue(clients, backends)
	return s.Host.Release(ctx, clients, backends)
}

// Reset also ends the shortcuts that were learned from the conntrack entries that it deletes.
func (s StandIn) Reset(ctx context.Context, clients datapath.Clients, backends []datapath.FailedBackend) ([]int, error) {
	defer s.fastPath.ExpireShortcuts()
	return s.Host.Reset(ctx, clients, backends)
}

// ResetGone ends the shortcuts as Reset does.
func (s StandIn) ResetGone(
	ctx context.Context, clients datapath.Clients, gone []datapath.FailedBackend, fates func() []datapath.Fate,
) ([]int, error) {
	defer s.fastPath.ExpireShortcuts()
	return s.Host.ResetGone(ctx, clients, gone, fates)
}

// ResetSevered works in the background, so that no change of the rules waits for a client.
func (s StandIn) ResetSevered(ctx context.Context, networks func() []datapath.Clients, failed func(error)) (stop func()) {
	report := func(err error) {
		if err != nil {
			failed(err)
		}
	}

	awaitNetworks := func() {
		_ = s.reconciler.Wait(ctx, s.reconciler.Status().Set) // the pass may not have reached them yet
		s.AwaitSevered()
	}

	remove := s.kernel.SeverWith(func(ns datapath.NS, flows []conntrack.Flow) {
		report(s.AbortClients(ns, flows))
		running := s.inNetworks
		if ns == (datapath.NS{}) {
			running = s.inHost
		}
		running.start(func() {
			defer s.fastPath.ExpireShortcuts()
			report(s.Sever(ctx, networks(), ns, flows, awaitNetworks))
		})
	})
	return func() {
		remove()
		s.inHost.wait()
		s.inNetworks.wait()
	}
}

func (s StandIn) AwaitSevered() { s.inNetworks.wait() }

func (s StandIn) RelayedPeers() (addrs []netip.Addr, err error) {
	sessions, err := s.kernel.Sessions(plan.TunnelsNS())
	for _, session := range sessions {
		if session.Routed && session.Endpoint.Addr().IsLoopback() {
			addrs = append(addrs, session.Address)
		}
	}
	return addrs, WithKind(err)
}

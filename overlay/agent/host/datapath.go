//go:build linux

// Package host implements the agent's interfaces to the Linux host: the datapath, workload
// processes and namespaces, and network plugins. It converts datapath errors to API error kinds.
package host

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/datapath/lb"
	"github.com/heddle-net/heddle/datapath/reconcile"
	"github.com/heddle-net/heddle/overlay/plan"
)

// Datapath implements agent.Datapath.
type Datapath struct {
	Kernel     *kernel.Kernel
	Reconciler *reconcile.Loop
	FastPath   *fastpath.Loop
	Balancer   *lb.Loop
	Log        *slog.Logger
}

func (k Datapath) Set(c datapath.Config) uint64 {
	gen := k.Reconciler.Set(c)
	k.Balancer.Set(c.Balancers)
	k.FastPath.Update()
	return gen
}

const (
	// balancerTimeout bounds the wait for the load balancer that a workload's first connection needs.
	balancerTimeout = 2 * time.Second
	// rulesTimeout bounds the wait for the rules of all namespaces. Most take a tenth of it, and one
	// large or vanished namespace must not delay every acknowledgement.
	rulesTimeout = 50 * time.Millisecond
)

// Wait implements agent.Datapath. It also waits for the load balancers in the owners' namespaces, or
// in all namespaces if no owners are given. A load balancer's failure does not fail the endpoint.
func (k Datapath) Wait(ctx context.Context, gen uint64, owners ...datapath.Owner) error {
	if err := k.Reconciler.Wait(ctx, gen, owners...); err != nil {
		return WithKind(err)
	}

	c := k.Reconciler.Wanted()
	var own []datapath.NS
	for _, l := range c.Links {
		if !slices.Contains(owners, l.Owner) {
			continue
		}
		if l.Owner == l.Peer.Owner && !l.Peer.HandedOver {
			own = append(own, l.Peer.NS)
		} else if l.Master != "" {
			own = append(own, l.NS) // the gateway balances for virtual machines
		}
	}
	if err := k.awaitBalancers(ctx, balancerTimeout, own); err != nil && len(own) > 0 && ctx.Err() == nil {
		k.Log.Warn("a workload's virtual IPs are not ready; its connections to services may fail until they are",
			"namespaces", own, "err", err)
	}

	if len(owners) == 0 {
		var all []datapath.NS
		for _, b := range c.Balancers {
			all = append(all, b.NS)
		}
		_ = k.awaitBalancers(ctx, rulesTimeout, all) // the balancer logs lasting failures
	}
	return nil
}

// awaitBalancers waits for socket-level balancing, and for the rules of the given namespaces.
func (k Datapath) awaitBalancers(ctx context.Context, timeout time.Duration, in []datapath.NS) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return k.Balancer.Wait(ctx, in...)
}

// BalancerKernel adapts a Kernel to the interface that the load balancer loop uses.
type BalancerKernel struct{ *kernel.Kernel }

func (b BalancerKernel) Open(ns datapath.NS) (lb.Rules, error) { return b.OpenBalancer(ns) }
func (b BalancerKernel) Forget(ns datapath.NS)                 { b.ForgetRules(ns) }
func (b BalancerKernel) Watch(ctx context.Context, changed func(datapath.NS, uint32, bool)) error {
	return b.WatchRules(ctx, changed)
}

func (k Datapath) Inode(path string) (uint64, error) {
	i, err := k.Kernel.Inode(datapath.NS{Path: path})
	return i, WithKind(err)
}

func (k Datapath) LinkNames(ns datapath.NS) ([]string, error) {
	names, err := k.Kernel.LinkNames(ns)
	return names, WithKind(err)
}

func (k Datapath) LinkOf(path string, owner datapath.Owner) (datapath.NS, string, error) {
	ns, link, err := k.Kernel.LinkOf(path, owner)
	return stablePath(ns), link, WithKind(err)
}

func (k Datapath) Routes() ([]netip.Prefix, error) {
	r, err := k.Kernel.Routes()
	return r, WithKind(err)
}

func (k Datapath) Listen(
	ctx context.Context, at datapath.ListenPoint, report func(datapath.Announced),
) error {
	return k.Kernel.Listen(ctx, at, report)
}

func (k Datapath) CheckAddressConflict(link string, ip netip.Addr) error {
	return WithKind(k.Kernel.CheckAddressConflict(link, ip))
}

func (k Datapath) ListeningPorts(among ...datapath.PortForward) ([]datapath.Port, error) {
	p, err := k.Kernel.ListeningPorts(among...)
	return p, WithKind(err)
}

func (k Datapath) ProcessOnPort(p datapath.Port) string { return k.Kernel.ProcessOnPort(p) }

func (k Datapath) Err(o datapath.Owner) error { return WithKind(k.Reconciler.Status().Errors[o]) }

func (k Datapath) FirewallProblems(egress bool, ports ...uint16) []string {
	var e datapath.Egress
	if egress {
		e = plan.Egress()
	}
	var udp []datapath.Port
	for _, p := range ports {
		udp = append(udp, datapath.Port{Proto: "udp", Port: p})
	}
	lines, err := k.Kernel.FirewallProblems(e, udp...)
	if err != nil {
		return []string{"failed to read the host's firewall: " + err.Error()}
	}
	return lines
}

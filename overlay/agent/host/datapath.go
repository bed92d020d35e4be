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
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/datapath/lb"
	"github.com/heddle-net/heddle/datapath/reconcile"
	"github.com/heddle-net/heddle/overlay/plan"
)

// Datapath implements agent.Datapath.
type Datapath struct {
	// Sources says to whom a firewall should open the ports. It is nil outside a cluster.
	Sources func() ruleset.Sources

	Kernel     *kernel.Kernel
	Reconciler *reconcile.Loop
	FastPath   *fastpath.Loop
	Balancer   *lb.Loop
	Log        *slog.Logger
}

func (d Datapath) Set(config datapath.Config) uint64 {
	gen := d.Reconciler.Set(config)
	d.Balancer.Set(config.Balancers)
	d.FastPath.Update()
	return gen
}

const (
	// balancerTimeout bounds the wait for the load balancer that a workload's first connection needs.
	balancerTimeout = 2 * time.Second
	// rulesTimeout bounds the wait for the rules of all namespaces. Most take a tenth of it, and one
	// large or vanished namespace must not delay every acknowledgment.
	rulesTimeout = 50 * time.Millisecond
)

// Wait implements agent.Datapath. It also waits for the load balancers in the owners' namespaces, or
// in all namespaces if no owners are given. A load balancer's failure does not fail the endpoint.
func (d Datapath) Wait(ctx context.Context, gen uint64, owners ...datapath.Owner) error {
	if err := d.Reconciler.Wait(ctx, gen, owners...); err != nil {
		return WithKind(err)
	}

	desired := d.Reconciler.Wanted()
	namespaces := balancerNamespaces(desired.Links, owners)
	err := d.awaitBalancers(ctx, balancerTimeout, namespaces)
	if err != nil && len(namespaces) > 0 && ctx.Err() == nil {
		d.Log.Warn("a workload's virtual IPs are not ready; its connections to services may fail until they are",
			"namespaces", namespaces, "err", err)
	}

	if len(owners) == 0 {
		_ = d.awaitBalancers(ctx, rulesTimeout, d.allBalancers()) // the balancer logs lasting failures
	}
	return nil
}

// AwaitAllBalancers waits for the load balancers in all namespaces that still exist.
func (d Datapath) AwaitAllBalancers(ctx context.Context) error {
	err := d.Balancer.Wait(ctx, d.allBalancers()...)
	if datapath.FaultOf(err) == datapath.NoNamespace {
		return nil
	}
	return err
}

func (d Datapath) allBalancers() (all []datapath.NS) {
	for _, b := range d.Reconciler.Wanted().Balancers {
		all = append(all, b.NS)
	}
	return all
}

// balancerNamespaces returns the namespaces in which the owners' connections are load-balanced.
func balancerNamespaces(links []datapath.Link, owners []datapath.Owner) (namespaces []datapath.NS) {
	for _, link := range links {
		if !slices.Contains(owners, link.Owner) {
			continue
		}
		if link.Owner == link.Peer.Owner && !link.Peer.HandedOver {
			namespaces = append(namespaces, link.Peer.NS)
		} else if link.Master != "" {
			namespaces = append(namespaces, link.NS) // the gateway balances for virtual machines
		}
	}
	return namespaces
}

// awaitBalancers waits for socket-level balancing, and for the rules of the given namespaces.
func (d Datapath) awaitBalancers(ctx context.Context, timeout time.Duration, namespaces []datapath.NS) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return d.Balancer.Wait(ctx, namespaces...)
}

// BalancerKernel adapts a Kernel to the interface that the load balancer loop uses.
type BalancerKernel struct{ *kernel.Kernel }

func (b BalancerKernel) Open(ns datapath.NS) (lb.Rules, error) { return b.OpenBalancer(ns) }
func (b BalancerKernel) Forget(ns datapath.NS)                 { b.ForgetRules(ns) }
func (b BalancerKernel) Watch(ctx context.Context, changed func(datapath.NS, uint32, bool)) error {
	return b.WatchRules(ctx, changed)
}

func (d Datapath) Inode(path string) (uint64, error) {
	inode, err := d.Kernel.Inode(datapath.NS{Path: path})
	return inode, WithKind(err)
}

func (d Datapath) LinkNames(ns datapath.NS) ([]string, error) {
	names, err := d.Kernel.LinkNames(ns)
	return names, WithKind(err)
}

func (d Datapath) LinkOf(path string, owner datapath.Owner) (datapath.NS, string, error) {
	ns, link, err := d.Kernel.LinkOf(path, owner)
	return stablePath(ns), link, WithKind(err)
}

func (d Datapath) Routes() ([]netip.Prefix, error) {
	routes, err := d.Kernel.Routes()
	return routes, WithKind(err)
}

func (d Datapath) Listen(
	ctx context.Context, at datapath.ListenPoint, report func(datapath.Announced),
) error {
	return d.Kernel.Listen(ctx, at, report)
}

func (d Datapath) Announce(at datapath.ListenPoint, ip netip.Addr, mac datapath.MAC) error {
	return d.Kernel.Announce(at, ip, mac)
}

func (d Datapath) CheckAddressConflict(link string, ip netip.Addr) error {
	return WithKind(d.Kernel.CheckAddressConflict(link, ip))
}

func (d Datapath) ListeningPorts(among ...datapath.PortForward) ([]datapath.Port, error) {
	ports, err := d.Kernel.ListeningPorts(among...)
	return ports, WithKind(err)
}

func (d Datapath) ProcessOnPort(p datapath.Port) string { return d.Kernel.ProcessOnPort(p) }

func (d Datapath) Err(owner datapath.Owner) error {
	return WithKind(d.Reconciler.Status().Errors[owner])
}

func (d Datapath) FirewallProblems(egress bool, ports ...uint16) []string {
	rules, err := d.DroppingRules(egress, ports...)
	if err != nil {
		return []string{"failed to read the host's firewall: " + err.Error()}
	}
	return ruleset.Describe(rules)
}

// DroppingRules returns what blocks some UDP ports and, if egress is set, the traffic that the host forwards.
func (d Datapath) DroppingRules(egress bool, ports ...uint16) ([]ruleset.Problem, error) {
	var egressRules datapath.Egress
	if egress {
		egressRules = plan.Egress()
	}
	var udp []datapath.Port
	for _, p := range ports {
		udp = append(udp, datapath.Port{Proto: "udp", Port: p})
	}
	var from ruleset.Sources
	if d.Sources != nil {
		from = d.Sources()
	}
	return d.Kernel.FirewallProblems(egressRules, from, udp...)
}

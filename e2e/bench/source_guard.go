//go:build linux

package main

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"strings"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// guardVariants strip parts of the source guard from otherwise identical ports. They are applied
// while the daemon is paused, so that it does not repair them. $T is the guard's table.
var guardVariants = []struct{ name, nft string }{
	{"no source guard", `nft delete table $T`},
	{"no source guard, control", `nft delete table $T`},
	{"empty hook", `nft flush chain $T ingress`},
	{
		"MAC and IP rules",
		`nft -a list chain $T ingress | sed -n 's/.* dhcp".*handle \([0-9]*\).*/delete rule '"$T"' ingress handle \1/p' | nft -f -`,
	},
	{"full source guard", `true`},
}

// sourceGuard measures the per-packet cost of the source guard when the fast path is not used, by
// interleaving bursts through ports with more and fewer of its rules.
func (b *bench) sourceGuard(ctx context.Context) error {
	here, there := b.c.Host(1), b.c.Host(2)
	if err := client(here).createNetwork(
		ctx, "locks", "10.210.0.0/24", "fd00:210::/64",
	); err != nil {
		return err
	}
	var rows []cluster.Network
	var ways []netPath
	var ports []string
	for i := range guardVariants {
		near, err := client(here).attach(ctx, fmt.Sprintf("near-%d", i), "locks")
		if err != nil {
			return err
		}
		far, err := client(there).attach(ctx, fmt.Sprintf("far-%d", i), "locks")
		if err != nil {
			return err
		}
		ports = append(ports, "ep-"+near.ID[:12])
		ways = append(ways, netPath{
			from: here.Path("/run/netns/" + near.Name), to: there.Path("/run/netns/" + far.Name),
			addr: map[family]netip.Addr{ipv4: far.IPv4.Addr(), ipv6: far.IPv6.Addr()},
		})
	}
	if err := b.c.JSON(ctx, here, &rows, "network", "inspect", "locks"); err != nil {
		return err
	}
	if err := here.PauseDaemon(); err != nil {
		return err
	}
	defer here.ContinueDaemon()
	for i, v := range guardVariants {
		change := strings.ReplaceAll("set -e; "+v.nft, "$T", "netdev heddle-"+ports[i])
		change = "tc qdisc del dev " + ports[i] + " clsact; " + change // removes the fast path, if any
		if err := here.Run(
			ctx, "ip", "netns", "exec", rows[0].Namespace, "sh", "-c", change,
		); err != nil {
			return fmt.Errorf("%s: %w", v.name, err)
		}
	}
	for _, f := range []family{ipv4, ipv6} {
		if err := b.guardCosts(ctx, ways, f); err != nil {
			return fmt.Errorf("over %s: %w", f, err)
		}
	}
	return nil
}

// guardCosts records how much longer a packet takes on each path than on the first.
func (b *bench) guardCosts(ctx context.Context, ways []netPath, f family) error {
	flows := make([]flow, len(ways))
	for i, w := range ways {
		var err error
		if flows[i], err = w.packets(f); err != nil {
			return err
		}
		defer flows[i].close()
	}
	base, more := []float64{}, make([][]float64, len(ways))
	for round := range rounds*pairs + 1 {
		took := make([]float64, len(ways)) // microseconds per packet
		for turn := range ways {
			i := (turn + round) % len(ways)
			rate, err := flows[i].run()
			if err != nil || ctx.Err() != nil {
				return cmp.Or(err, ctx.Err())
			}
			if rate == 0 {
				return fmt.Errorf("%s: no packet of the burst arrived", guardVariants[i].name)
			}
			took[i] = 1000 / rate
		}
		if round == 0 { // warm-up
			continue
		}
		base = append(base, took[0])
		for i := 1; i < len(ways); i++ {
			more[i] = append(more[i], took[i]-took[0])
		}
	}
	b.add(figure{
		Name: fmt.Sprintf("time per 64-byte packet over %s, no source guard", f), Unit: "us",
		Note: "between workloads on two nodes",
	}, base)
	for i := 1; i < len(ways); i++ {
		b.add(figure{
			Name: fmt.Sprintf("%s: added time per packet over %s", guardVariants[i].name, f),
			Unit: "us",
		}, more[i])
	}
	return nil
}

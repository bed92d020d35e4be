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
	local, remote := b.c.Host(1), b.c.Host(2)
	if err := client(local).createNetwork(
		ctx, "locks", "10.210.0.0/24", "fd00:210::/64",
	); err != nil {
		return err
	}
	var rows []cluster.Network
	var paths []netPath
	var ports []string
	for i := range guardVariants {
		sender, err := client(local).attach(ctx, fmt.Sprintf("near-%d", i), "locks")
		if err != nil {
			return err
		}
		receiver, err := client(remote).attach(ctx, fmt.Sprintf("far-%d", i), "locks")
		if err != nil {
			return err
		}
		ports = append(ports, "ep-"+sender.ID[:12])
		paths = append(paths, netPath{
			from: local.Path("/run/netns/" + sender.Name), to: remote.Path("/run/netns/" + receiver.Name),
			addr: map[family]netip.Addr{ipv4: receiver.IPv4.Addr(), ipv6: receiver.IPv6.Addr()},
		})
	}
	if err := b.c.JSON(ctx, local, &rows, "network", "inspect", "locks"); err != nil {
		return err
	}
	if err := local.PauseDaemon(); err != nil {
		return err
	}
	defer local.ContinueDaemon()
	for i, v := range guardVariants {
		change := strings.ReplaceAll("set -e; "+v.nft, "$T", "netdev heddle-"+ports[i])
		change = "tc qdisc del dev " + ports[i] + " clsact; " + change // removes the fast path, if any
		if err := local.Run(
			ctx, "ip", "netns", "exec", rows[0].Namespace, "sh", "-c", change,
		); err != nil {
			return fmt.Errorf("%s: %w", v.name, err)
		}
	}
	for _, f := range []family{ipv4, ipv6} {
		if err := b.guardCosts(ctx, paths, f); err != nil {
			return fmt.Errorf("over %s: %w", f, err)
		}
	}
	return nil
}

// guardCosts records how much longer a packet takes on each path than on the first.
func (b *bench) guardCosts(ctx context.Context, paths []netPath, f family) error {
	flows := make([]flow, len(paths))
	for i, w := range paths {
		var err error
		if flows[i], err = w.udpBurst(f); err != nil {
			return err
		}
		defer flows[i].close()
	}
	base, extra := []float64{}, make([][]float64, len(paths))
	for round := range rounds*pairs + 1 {
		took := make([]float64, len(paths)) // microseconds per packet
		for turn := range paths {
			i := (turn + round) % len(paths)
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
		for i := 1; i < len(paths); i++ {
			extra[i] = append(extra[i], took[i]-took[0])
		}
	}
	b.add(result{
		Name: fmt.Sprintf("time per 64-byte packet over %s, no source guard", f), Unit: "us",
		Note: "between workloads on two nodes",
	}, base)
	for i := 1; i < len(paths); i++ {
		b.add(result{
			Name: fmt.Sprintf("%s: added time per packet over %s", guardVariants[i].name, f),
			Unit: "us",
		}, extra[i])
	}
	return nil
}

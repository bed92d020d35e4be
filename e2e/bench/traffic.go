//go:build linux

package main

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// traffic compares an overlay with plain VXLAN. The baseline runs on separate hosts outside the
// cluster, because on a node it would pass through heddle's netfilter rules too.
func (b *bench) traffic(ctx context.Context) error {
	ours, hand, err := b.overlayAndPlainVXLAN(ctx)
	if err != nil {
		return err
	}
	return b.against(ctx, ours, hand, "", map[string]float64{tcp: 1, udp: 1.35, roundTrips: 1.2})
}

// ufw is like traffic, with ufw enabled on the nodes. The baseline's hosts still have no rules.
func (b *bench) ufw(ctx context.Context) error {
	const enable = "for p in 5377/tcp 5378 4789/udp; do ufw allow $p; done; ufw --force enable"
	for _, h := range b.c.Hosts()[:2] {
		if err := h.Run(ctx, "sh", "-ec", enable); err != nil {
			return err
		}
	}
	ours, hand, err := b.overlayAndPlainVXLAN(ctx)
	if err != nil {
		return err
	}
	delete(ours.addr, ipv6)
	return b.against(ctx, ours, hand, "behind ufw: ", map[string]float64{tcp: 1, udp: 1.3, roundTrips: 0})
}

// overlayAndPlainVXLAN returns a path over the fast path's second stage, and its baseline.
func (b *bench) overlayAndPlainVXLAN(ctx context.Context) (ours, hand netPath, err error) {
	if err := client(b.c.Host(1)).createNetwork(ctx, "traffic"); err != nil {
		return ours, hand, err
	}
	ours, mtu, err := b.flowOver(ctx, "traffic")
	if err != nil {
		return ours, hand, err
	}
	if hand, err = plainVXLAN(ctx, b.c.Host(3), b.c.Host(4), mtu); err != nil {
		return ours, hand, err
	}
	return ours, hand, b.awaitFastPath(ctx, "second stage")
}

// awaitFastPath waits until the fast path of every node is at the given stage, unless the kernel is
// too old for it.
func (b *bench) awaitFastPath(ctx context.Context, stage string) error {
	return cluster.Eventually(ctx, 10*time.Second, func(ctx context.Context) error {
		var nodes []struct{ Name, FastPath string }
		err := cluster.Daemon(b.c.Host(1)).Get(ctx, "/v1/nodes", &nodes)
		for _, n := range nodes {
			if !strings.HasPrefix(n.FastPath, stage) && !strings.Contains(n.FastPath, "Linux") {
				return fmt.Errorf("fast path of %s is %q, want %s", n.Name, n.FastPath, stage)
			}
		}
		return err
	})
}

// encrypted compares an encrypted overlay with plain VXLAN over wireguard-go. It measures only TCP:
// packets pass through userspace, so a UDP burst is still in flight after the last write.
func (b *bench) encrypted(ctx context.Context) error {
	if _, err := b.c.Do(
		ctx, b.c.Host(1), "network", "create", "sealed", "--encrypted", "--ipv6",
	); err != nil {
		return err
	}
	ours, mtu, err := b.flowOver(ctx, "sealed")
	if err != nil {
		return err
	}
	hand, err := plainEncryptedVXLAN(ctx, b.c.Host(3), b.c.Host(4), mtu)
	if err != nil {
		return err
	}
	ours.userspace, hand.userspace = true, true
	return b.against(ctx, ours, hand, "encrypted: ", map[string]float64{tcp: 0.95})
}

// flowOver attaches a workload on each of the first two hosts.
func (b *bench) flowOver(ctx context.Context, network string) (ours netPath, mtu int, err error) {
	ours.addr = map[family]netip.Addr{}
	for i, end := range []*string{&ours.from, &ours.to} {
		h := b.c.Host(1 + i)
		e, err := client(h).attach(ctx, "flow", network)
		if err != nil {
			return ours, 0, err
		}
		*end = h.Path("/run/netns/flow")
		ours.addr[ipv4], ours.addr[ipv6] = e.IPv4.Addr(), e.IPv6.Addr()
	}
	var rows []cluster.Network
	if err := b.c.JSON(ctx, b.c.Host(1), &rows, "network", "inspect", network); err != nil {
		return ours, 0, err
	}
	return ours, rows[0].MTU, nil
}

const (
	tcp        = "TCP throughput"
	udp        = "64-byte UDP packets"
	roundTrips = "TCP round trips"
)

// against measures path w and records its rates and their ratios to those of other. Row names start
// with prefix. least maps each kind of traffic to measure to its target ratio; nil measures all
// kinds without targets.
func (b *bench) against(
	ctx context.Context, w, other netPath, prefix string, least map[string]float64,
) error {
	for _, k := range []struct {
		name, unit string
		open       func(netPath, family) (flow, error)
	}{
		{tcp, "Gbit/s", netPath.stream},
		{udp, "1,000/s", netPath.packets},
		{roundTrips, "1,000/s", netPath.requests},
	} {
		for _, f := range []family{ipv4, ipv6} {
			if _, wanted := least[k.name]; !w.addr[f].IsValid() || least != nil && !wanted {
				continue
			}
			n := pairs
			if w.userspace {
				n /= 4
			}
			r, err := interleave(ctx, n, func() (flow, error) { return k.open(w, f) },
				func() (flow, error) { return k.open(other, f) })
			if err != nil {
				return fmt.Errorf("%s over %s: %w", k.name, f, err)
			}
			ratios := slices.Sorted(slices.Values(r.ratios()))
			low, high := medianInterval(ratios)
			name := fmt.Sprintf("%s%s over %s", prefix, k.name, f)
			ratio := figure{
				Name: name + ", relative to " + other.name, Unit: "ratio",
				Note: fmt.Sprintf("interleaved pairs; quartiles %.2f and %.2f; 95%% CI of the median %.3f to %.3f; %s: %s %s",
					ratios[len(ratios)/4], ratios[3*len(ratios)/4], low, high,
					other.name, number(medianOf(r.baseline)), k.unit),
			}
			if least[k.name] > 0 {
				ratio.Want = []want{atLeast(median, least[k.name])}
			}
			b.add(ratio, ratios)
			b.add(figure{Name: name, Unit: k.unit}, r.ours)
		}
	}
	return nil
}

func medianOf(samples []float64) float64 {
	var f figure
	f.measure(samples)
	return f.Median
}

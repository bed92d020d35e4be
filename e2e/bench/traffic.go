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
	"github.com/heddle-net/heddle/e2e/lab"
)

// traffic compares an overlay with plain VXLAN. The baseline runs on separate hosts outside the
// cluster, because on a node it would pass through heddle's netfilter rules too.
func (b *bench) traffic(ctx context.Context) error {
	ours, baseline, err := b.overlayAndPlainVXLAN(ctx)
	if err != nil {
		return err
	}
	if err := b.comparePaths(ctx, ours, baseline, "", noSlower); err != nil {
		return err
	}
	delete(ours.addr, ipv6)
	return b.segmentedTraffic(ctx, ours, baseline)
}

// ufw is like traffic, with ufw enabled on the nodes. The baseline's hosts still have no rules.
func (b *bench) ufw(ctx context.Context) error {
	const enable = "for p in 5377/tcp 5378 4789/udp; do ufw allow $p; done; ufw --force enable"
	for _, h := range b.c.Hosts()[:2] {
		if err := h.Run(ctx, "sh", "-ec", enable); err != nil {
			return err
		}
	}
	ours, baseline, err := b.overlayAndPlainVXLAN(ctx)
	if err != nil {
		return err
	}
	delete(ours.addr, ipv6)
	return b.comparePaths(ctx, ours, baseline, "behind ufw: ", map[string]float64{tcp: 1, udp: 1, roundTrips: 1})
}

// overlayAndPlainVXLAN returns a path over the fast path with host-stack bypass, and its baseline.
func (b *bench) overlayAndPlainVXLAN(ctx context.Context) (ours, baseline netPath, err error) {
	if err := client(b.c.Host(1)).createNetwork(ctx, "traffic"); err != nil {
		return ours, baseline, err
	}
	ours, mtu, err := b.overlayPath(ctx, "traffic")
	if err != nil {
		return ours, baseline, err
	}
	if baseline, err = plainVXLAN(ctx, b.c.Host(3), b.c.Host(4), mtu); err != nil {
		return ours, baseline, err
	}
	return ours, baseline, b.awaitFastPath(ctx, "second stage")
}

// awaitFastPath waits until the fast path of every real node is at the given stage, unless the kernel is
// too old for it.
func (b *bench) awaitFastPath(ctx context.Context, stage string) error {
	return cluster.Eventually(ctx, 10*time.Second, func(ctx context.Context) error {
		var nodes []struct{ Name, FastPath string }
		err := cluster.Daemon(b.c.Host(1)).Get(ctx, "/v1/nodes", &nodes)
		for _, n := range nodes {
			isReal := slices.ContainsFunc(b.c.Hosts(), func(h *lab.Host) bool { return h.Name() == n.Name })
			if isReal && !strings.HasPrefix(n.FastPath, stage) && !strings.Contains(n.FastPath, "Linux") {
				return fmt.Errorf("fast path of %s is %q, want %s", n.Name, n.FastPath, stage)
			}
		}
		return err
	})
}

// encrypted compares an encrypted overlay with a routed wireguard-go tunnel. It measures only TCP:
// packets pass through userspace, so a UDP burst is still in flight after the last write.
func (b *bench) encrypted(ctx context.Context) error {
	if _, err := b.c.Do(
		ctx, b.c.Host(1), "network", "create", "sealed", "--encrypted", "--ipv6",
	); err != nil {
		return err
	}
	ours, _, err := b.overlayPath(ctx, "sealed")
	if err != nil {
		return err
	}
	baseline, err := routedWireGuard(ctx, b.c.Host(3), b.c.Host(4))
	if err != nil {
		return err
	}
	ours.userspace, baseline.userspace = true, true
	return b.comparePaths(ctx, ours, baseline, "encrypted: ", map[string]float64{tcp: leastEncryptedRatio})
}

// overlayPath attaches a workload on each of the first two hosts.
func (b *bench) overlayPath(ctx context.Context, network string) (ours netPath, mtu int, err error) {
	return b.overlayPathBetween(ctx, network, b.c.Hosts()[:2])
}

func (b *bench) overlayPathBetween(ctx context.Context, network string, hosts []*lab.Host) (ours netPath, mtu int, err error) {
	ours.addr = map[family]netip.Addr{}
	for i, end := range []*string{&ours.from, &ours.to} {
		h := hosts[i]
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
	tcp            = "TCP throughput"
	udp            = "64-byte UDP packets"
	roundTrips     = "TCP round trips"
	newConnections = "one-byte TCP connections"
)

// noSlower has comparePaths measure every kind of traffic, with the baseline's rate as the target.
var noSlower = map[string]float64{tcp: 1, udp: 1, roundTrips: 1, newConnections: 1}

// comparePaths measures path w and records its rates and their ratios to those of other. Row names
// start with prefix. minRatios maps each kind of traffic to measure to its target ratio; nil
// measures all kinds except newConnections, without targets.
func (b *bench) comparePaths(
	ctx context.Context, w, other netPath, prefix string, minRatios map[string]float64,
) error {
	for _, k := range []struct {
		name, unit string
		open       func(netPath, family) (flow, error)
	}{
		{tcp, "Gbit/s", netPath.tcpStream},
		{udp, "1,000/s", netPath.udpBurst},
		{roundTrips, "1,000/s", netPath.tcpRoundTrips},
		{newConnections, "1,000/s", netPath.tcpConnections},
	} {
		for _, f := range []family{ipv4, ipv6} {
			if _, wanted := minRatios[k.name]; !w.addr[f].IsValid() || !wanted && (minRatios != nil || k.name == newConnections) {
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
			b.addComparison(fmt.Sprintf("%s%s over %s", prefix, k.name, f), k.unit, other.name, minRatios[k.name], r)
		}
	}
	return nil
}

// addComparison records rates and their ratios to the baseline's. A minRatio of 0 means no target.
func (b *bench) addComparison(name, unit, baseline string, minRatio float64, r rates) {
	ratios := slices.Sorted(slices.Values(r.ratios()))
	low, high := medianInterval(ratios)
	ratio := result{
		Name: name + ", relative to " + baseline, Unit: "ratio",
		Baseline: medianOf(r.baseline), Interval: []float64{low, high},
		Note: fmt.Sprintf("interleaved pairs; quartiles %.2f and %.2f; 95%% CI of the median %.3f to %.3f; %s: %s %s",
			ratios[len(ratios)/4], ratios[3*len(ratios)/4], low, high,
			baseline, formatNumber(medianOf(r.baseline)), unit),
	}
	if minRatio > 0 {
		ratio.Targets = []target{atLeast(median, minRatio)}
	}
	b.add(ratio, ratios)
	b.add(result{Name: name, Unit: unit}, r.measured)
}

func medianOf(samples []float64) float64 {
	var f result
	f.summarize(samples)
	return f.Median
}

//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// olderKernels has the features that each kernel lacks.
var olderKernels = []struct{ version, lacks string }{
	{"6.6", udpDecap + ",peer-counters"},
	{"6.1", udpDecap + ",peer-counters,tcx"},
	{"5.11", udpDecap + ",peer-counters,tcx,shortcuts"},
}

// fallbacks checks that the fast path of an older kernel is no slower than `fast-path = false`. It turns
// features off on this machine's kernel, so it shows the cost of heddle's fallbacks and not the speed of that kernel.
func (b *bench) fallbacks(ctx context.Context) error {
	defer func() { b.c = nil }()
	for _, kernel := range olderKernels {
		// The first spare host is the external client, and the others get no fast path.
		c, err := cluster.New(ctx, "fallbacks", without(kernel.lacks, cluster.Config{Managers: 1, Workers: 1, Spare: 3}))
		if err != nil {
			return err
		}
		b.c = c
		name := "as on Linux " + kernel.version
		if err := errors.Join(b.compareFallback(ctx, name), c.Close()); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

func (b *bench) compareFallback(ctx context.Context, name string) error {
	const network = "traffic"
	if err := client(b.c.Host(1)).createNetwork(ctx, network); err != nil {
		return err
	}
	ours, _, err := b.overlayPath(ctx, network)
	if err != nil {
		return err
	}
	if err := b.awaitFastPath(ctx, "second stage"); err != nil {
		return err
	}
	slowNodes := b.c.Spare()[1:]
	slow, err := b.pathWithoutFastPath(ctx, slowNodes)
	if err != nil {
		return err
	}
	delete(ours.addr, ipv6)
	if err := b.comparePaths(ctx, ours, slow, name+": ", noSlower); err != nil {
		return err
	}

	site, errSite := b.bareSite(ctx, b.c.Host(2), network, 8000)
	slowSite, errSlow := b.bareSite(ctx, slowNodes[1], slowNetwork, 8010)
	if err := errors.Join(errSite, errSlow, b.c.Spare()[0].Run(ctx, "sysctl", "-qw", withoutPacing)); err != nil {
		return err
	}
	return b.compareLoads(ctx, siteComparison{
		name + ", local backend", slow.name, site, slowSite,
		[]webLoad{bareConnections, bareKeepAlive, bareBulk},
		map[webLoad]float64{bareConnections: 1, bareKeepAlive: 1, bareBulk: 1},
	})
}

// bareSite publishes a service whose only backend is on h. It serves only bare exchanges, so it needs no Docker.
func (b *bench) bareSite(ctx context.Context, h *lab.Host, network string, port int) (webSite, error) {
	service := fmt.Sprint("web", port)
	create := append([]string{"service", "create", service, "--network", network}, publishFlags(port)...)
	if _, err := b.c.Do(ctx, b.c.Host(1), create...); err != nil {
		return webSite{}, err
	}
	if _, err := client(h).attachWith(ctx, map[string]any{"name": service, "network": network, "service": service}); err != nil {
		return webSite{}, err
	}

	// The loads find the backend's namespace through a process.
	pid, err := h.Output(ctx, "ip", "netns", "exec", service, "sh", "-ec",
		"sysctl -qw "+withoutPacing+"; sleep infinity >/dev/null 2>&1 & echo $!")
	if err != nil {
		return webSite{}, err
	}
	site := webSite{h.Addr(), port, h.Path("/proc/" + strings.TrimSpace(pid))}
	return site, cluster.Eventually(ctx, 20*time.Second, func(context.Context) error {
		f, err := bareConnections.between(b.externalNetns(), site)()
		if err != nil {
			return err
		}
		defer f.close()
		_, err = f.run()
		return err
	})
}

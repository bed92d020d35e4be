//go:build linux

package host

import (
	"context"
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/datapath/probe"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
)

// Workloads implements agent.Workloads.
type Workloads struct{ Kernel *kernel.Kernel }

func (w Workloads) Probe(
	ctx context.Context, ns datapath.NS, h overlay.Health, at netip.AddrPort,
) error {
	switch h.Kind {
	case overlay.HealthTCP:
		return probe.TCP(ctx, ns, at)
	case overlay.HealthHTTP:
		if h.Proxied {
			return probe.ProxiedHTTP(ctx, ns, at, h.Path)
		}
		return probe.HTTP(ctx, ns, at, h.Path)
	case overlay.HealthCmd:
		return probe.Command(ctx, ns, h.Command)
	}
	return overlay.Errorf(overlay.Unsupported, "health check type %q is not supported by this version", h.Kind)
}

func (w Workloads) Connected(ns datapath.NS, ips []netip.Addr) (bool, error) {
	connected, err := w.Kernel.Connected(ns, ips)
	return connected, WithKind(err)
}

func (w Workloads) Listeners(ns datapath.NS, proto string) ([]datapath.Listener, error) {
	all, err := w.Kernel.ListenersIn(ns, proto)
	return all, WithKind(err)
}

func (w Workloads) WatchConnections(ns datapath.NS, ips []netip.Addr) (agent.ConnectionWatch, error) {
	watch, err := w.Kernel.WatchConnections(ns, ips)
	if err != nil {
		return nil, WithKind(err)
	}
	return watch, nil
}

func (w Workloads) HasGuestStopped(name string) (bool, error) { return w.Kernel.HasGuestStopped(name) }

func (w Workloads) Unsent(ns datapath.NS, ips []netip.Addr) (int, error) {
	unsent, err := w.Kernel.Unsent(ns, ips)
	return unsent, WithKind(err)
}

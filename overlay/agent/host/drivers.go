//go:build linux

package host

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// Drivers are network drivers of others, found where Docker's engine finds them.
type Drivers struct {
	docker.Places
	Kernel interface {
		Take(datapath.PluginLink) error
		GiveBack(datapath.PluginLink) error
		LinkNames(datapath.NS) ([]string, error)
	}
}

// NetworkDriver is what Docker's plugin protocol calls one.
const NetworkDriver = "NetworkDriver"

// Create tells a network's driver of it.
func (d Drivers) Create(ctx context.Context, n overlay.Network) error {
	p, err := d.Find(ctx, n.Driver, NetworkDriver)
	if err != nil {
		return err
	}
	return p.CreateNetwork(ctx, n)
}

// Remove has a network's driver forget it. One that is no more has done so.
func (d Drivers) Remove(ctx context.Context, n overlay.Network) error {
	p, err := d.Find(ctx, n.Driver, NetworkDriver)
	if overlay.KindOf(err) == overlay.NotFound {
		return nil
	}
	if err != nil {
		return err
	}
	return p.DeleteNetwork(ctx, n.ID)
}

// Join implements agent.Drivers.
func (d Drivers) Join(
	ctx context.Context, n overlay.Network, g agent.PluginLink,
) (agent.PluginLink, error) {
	p, err := d.Find(ctx, n.Driver, NetworkDriver)
	if err != nil {
		return g, err
	}
	made, err := p.Join(ctx, n.ID, docker.Endpoint{
		ID: g.Endpoint, MAC: g.MAC, Addrs: g.Addrs, Namespace: g.Namespace.Path,
	})
	if err != nil {
		return g, err
	}
	g.Link = made.Link
	if !g.Fixed && made.Prefix != "" {
		g.IfName, err = d.free(g.Namespace, made.Prefix)
	}
	if err == nil {
		given := pluginLink(g)
		given.MAC, given.Prefixes = datapath.MAC(g.MAC), g.Addrs
		for i, r := range made.Routes {
			given.Routes = append(given.Routes,
				datapath.Route{Prefix: r.Prefix, Via: r.Via, Metric: plan.ForeignMetric + i})
		}
		err = WithKind(d.Kernel.Take(given))
	}
	if err != nil {
		err = overlay.Errorf(overlay.KindOf(err), "bring the interface %s of driver %s into %s: %w",
			g.Link, n.Driver, g.Namespace.Path, err)
		_ = d.leave(context.WithoutCancel(ctx), p, n, g)
	}
	return g, err
}

// free is the first name of a kind that no link in a namespace has.
func (d Drivers) free(ns datapath.NS, prefix string) (string, error) {
	taken, err := d.Kernel.LinkNames(ns)
	for i := 0; ; i++ {
		if name := fmt.Sprint(prefix, i); err != nil || !slices.Contains(taken, name) {
			return name, WithKind(err)
		}
	}
}

// Leave implements agent.Drivers.
func (d Drivers) Leave(ctx context.Context, n overlay.Network, g agent.PluginLink) error {
	p, err := d.Find(ctx, n.Driver, NetworkDriver)
	if err != nil {
		return err
	}
	return d.leave(ctx, p, n, g)
}

// leave does each step, whatever became of the others.
func (d Drivers) leave(
	ctx context.Context, p *docker.Plugin, n overlay.Network, g agent.PluginLink,
) error {
	left := p.Leave(ctx, n.ID, g.Endpoint)
	var back error
	if g.Link != "" {
		back = WithKind(d.Kernel.GiveBack(pluginLink(g)))
	}
	if err := errors.Join(back, p.DeleteEndpoint(ctx, n.ID, g.Endpoint)); err != nil {
		return err
	}
	return left
}

func pluginLink(g agent.PluginLink) datapath.PluginLink {
	return datapath.PluginLink{Name: g.Link, NS: g.Namespace, As: g.IfName}
}

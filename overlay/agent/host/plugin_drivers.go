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

// Drivers calls third-party network plugins, which it discovers in the same way as Docker Engine.
type Drivers struct {
	docker.Registry
	Kernel interface {
		TakeLink(datapath.PluginLink) error
		ReturnLink(datapath.PluginLink) error
		LinkNames(datapath.NS) ([]string, error)
	}
}

// NetworkDriver is the plugin type of a network driver in Docker's plugin protocol.
const NetworkDriver = "NetworkDriver"

// Create creates a network in its plugin.
func (d Drivers) Create(ctx context.Context, n overlay.Network) error {
	plugin, err := d.Find(ctx, n.Driver, NetworkDriver)
	if err != nil {
		return err
	}
	return plugin.CreateNetwork(ctx, n)
}

// Remove deletes a network from its plugin. A missing plugin is not an error.
func (d Drivers) Remove(ctx context.Context, n overlay.Network) error {
	plugin, err := d.Find(ctx, n.Driver, NetworkDriver)
	if overlay.KindOf(err) == overlay.NotFound {
		return nil
	}
	if err != nil {
		return err
	}
	return plugin.DeleteNetwork(ctx, n.ID)
}

// Join implements agent.Drivers.
func (d Drivers) Join(
	ctx context.Context, n overlay.Network, link agent.PluginLink,
) (agent.PluginLink, error) {
	plugin, err := d.Find(ctx, n.Driver, NetworkDriver)
	if err != nil {
		return link, err
	}

	joined, err := plugin.Join(ctx, n.ID, docker.Endpoint{
		ID:        link.Endpoint,
		MAC:       link.MAC,
		Addrs:     link.Addrs,
		Namespace: link.Namespace.Path,
	})
	if err != nil {
		return link, err
	}

	link.Link = joined.Link
	if !link.FixedName && joined.Prefix != "" {
		link.IfName, err = d.freeName(link.Namespace, joined.Prefix)
	}
	if err == nil {
		err = d.takeLink(link, joined)
	}
	if err != nil {
		err = overlay.Errorf(overlay.KindOf(err),
			"failed to move interface %s of driver %s into %s: %w",
			link.Link, n.Driver, link.Namespace.Path, err)
		_ = d.leave(context.WithoutCancel(ctx), plugin, n, link)
	}
	return link, err
}

// takeLink moves the interface that a plugin has created into the workload's namespace, and configures it.
func (d Drivers) takeLink(link agent.PluginLink, joined docker.Interface) error {
	config := pluginLink(link)
	config.MAC = datapath.MAC(link.MAC)
	config.Prefixes = link.Addrs
	for i, r := range joined.Routes {
		route := datapath.Route{Prefix: r.Prefix, Via: r.Via, Metric: plan.ForeignMetric + i}
		config.Routes = append(config.Routes, route)
	}
	return WithKind(d.Kernel.TakeLink(config))
}

// freeName returns the first unused interface name with the prefix in a namespace.
func (d Drivers) freeName(ns datapath.NS, prefix string) (string, error) {
	taken, err := d.Kernel.LinkNames(ns)
	for i := 0; ; i++ {
		if name := fmt.Sprint(prefix, i); err != nil || !slices.Contains(taken, name) {
			return name, WithKind(err)
		}
	}
}

// Leave implements agent.Drivers.
func (d Drivers) Leave(ctx context.Context, n overlay.Network, link agent.PluginLink) error {
	plugin, err := d.Find(ctx, n.Driver, NetworkDriver)
	if err != nil {
		return err
	}
	return d.leave(ctx, plugin, n, link)
}

// leave runs every cleanup step, even if an earlier one fails.
func (d Drivers) leave(
	ctx context.Context, plugin *docker.Plugin, n overlay.Network, link agent.PluginLink,
) error {
	leaveErr := plugin.Leave(ctx, n.ID, link.Endpoint)
	var restoreErr error
	if link.Link != "" {
		restoreErr = WithKind(d.Kernel.ReturnLink(pluginLink(link)))
	}

	deleteErr := plugin.DeleteEndpoint(ctx, n.ID, link.Endpoint)

	if err := errors.Join(restoreErr, deleteErr); err != nil {
		return err
	}
	return leaveErr
}

func pluginLink(link agent.PluginLink) datapath.PluginLink {
	return datapath.PluginLink{Name: link.Link, NS: link.Namespace, IfName: link.IfName}
}

package agent

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// Drivers calls third-party network plugins.
type Drivers interface {
	// Join asks the plugin to create an interface and moves it into the workload's namespace. The
	// result has Link set, and IfName unless FixedName is set. Join cleans up after a failure.
	Join(context.Context, overlay.Network, PluginLink) (PluginLink, error)
	// Leave returns an interface to the plugin for deletion. The interface may already be gone.
	Leave(context.Context, overlay.Network, PluginLink) error
}

// PluginLink is a workload interface that a network plugin creates.
type PluginLink struct {
	Endpoint  overlay.EndpointID
	Namespace datapath.NS
	MAC       overlay.MAC
	Addrs     []netip.Prefix // with the prefix lengths of their subnets
	IfName    string         // name in Namespace
	FixedName bool           // IfName overrides the name that the plugin suggests
	Link      string         // name on the host
}

const (
	pluginRepairInterval = time.Second
	pluginRetryDelay     = 10 * time.Second // before retrying a plugin that failed
	pluginTimeout        = 90 * time.Second // for all plugin calls of one operation; each may take 30 s
)

// pluginLink describes the endpoint to its network plugin.
func (e *endpoint) pluginLink(def overlay.Network) PluginLink {
	link := PluginLink{
		Endpoint:  e.ID,
		Namespace: e.Namespace,
		MAC:       e.MAC,
		IfName:    e.IfName,
		Link:      e.Link,
	}
	for _, ip := range e.IPs {
		subnet, _ := def.SubnetOf(ip)
		link.Addrs = append(link.Addrs, netip.PrefixFrom(ip, subnet.Prefix.Bits()))
	}
	return link
}

// pluginLinks manages the interfaces that network plugins create.
type pluginLinks struct{ *loop }

// create asks the network's plugin to create the endpoint's interface, and saves its name. The
// caller must have called beginChange.
func (p *pluginLinks) create(ctx context.Context, e *endpoint, fixedName bool) error {
	var def overlay.Network
	var link PluginLink
	err := p.do(ctx, func(st *state) {
		def = st.network(e.Network).def
		link = e.pluginLink(def)
	})
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, pluginTimeout)
	defer cancel()
	link.FixedName = fixedName
	link, err = p.Drivers.Join(ctx, def, link)
	if err != nil {
		return err
	}

	var change Change
	err = p.do(context.WithoutCancel(ctx), func(st *state) {
		e.Link = link.Link
		e.IfName = link.IfName
		change = st.network(e.Network).changeWithRow(e.Row)
	})
	if err != nil {
		return err
	}
	p.saveOrDefer(change)
	return nil
}

// remove returns the endpoint's interface to its plugin, if it has one.
func (p *pluginLinks) remove(ctx context.Context, e *endpoint) error {
	var def overlay.Network
	var link PluginLink
	err := p.do(ctx, func(st *state) {
		if e.Link != "" {
			def = st.network(e.Network).def
			link = e.pluginLink(def)
			e.Link = ""
		}
	})
	if err != nil || link.Link == "" {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, pluginTimeout)
	defer cancel()
	if err := p.Drivers.Leave(ctx, def, link); err != nil {
		return overlay.Errorf(overlay.KindOf(err),
			"%s was detached from network %s, but notifying its driver failed: %w",
			e.Workload, def.Name, err)
	}
	return nil
}

// repair periodically recreates missing plugin interfaces, for example after a reboot.
func (p *pluginLinks) repair(ctx context.Context) {
	failedAt := map[*endpoint]time.Time{}
	p.poll(ctx, pluginRepairInterval, func() (needed bool) {
		candidates := map[*endpoint]PluginLink{}
		_ = p.do(ctx, func(st *state) {
			for _, e := range st.endpoints {
				if !st.network(e.Network).def.HasPluginDriver() {
					continue
				}
				needed = true

				idle := e.state == overlay.EndpointReady && e.changing == nil
				if idle && time.Since(failedAt[e]) > pluginRetryDelay {
					candidates[e] = e.pluginLink(st.network(e.Network).def)
				}
			}
		})

		for e, link := range candidates {
			links, err := p.Datapath.LinkNames(link.Namespace)
			if err != nil {
				continue // a missing namespace is marked lost or recreated elsewhere
			}
			if link.Link != "" && slices.Contains(links, link.IfName) {
				continue
			}

			if err := p.recreate(ctx, e); err != nil && ctx.Err() == nil {
				failedAt[e] = time.Now()
				lasting.Warn(p.Log, pluginRetryDelay, "failed to recreate workload's interface; retrying",
					"workload", e.Workload, "err", err)
			}
		}
		return needed
	})
}

// recreate tells the plugin to delete the endpoint's old interface, then creates a new one.
func (p *pluginLinks) recreate(ctx context.Context, e *endpoint) error {
	started := false
	var gen uint64
	var def overlay.Network
	var link PluginLink
	err := p.do(ctx, func(st *state) {
		started = st.endpoints.contains(e) && e.changing == nil
		if !started {
			return
		}
		e.beginChange()
		def = st.network(e.Network).def
		link = e.pluginLink(def)
		gen = st.replan()
	})
	if err != nil || !started {
		return err
	}
	defer func() { _ = p.do(context.Background(), func(st *state) { st.finishChange(e) }) }()

	_ = p.Drivers.Leave(ctx, def, link) // the plugin may not know the endpoint
	if e.ManagedNS != "" {
		if err := p.Datapath.Wait(ctx, gen, plan.NamespaceOwner(e.ManagedNS)); err != nil {
			return err
		}
	}
	return p.create(ctx, e, true)
}

//go:build linux

package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/containerengine"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// newEngines creates a follower for each configured container engine.
func (d *Daemon) newEngines() (engines []*containerengine.Follower) {
	node := dockerNode{d}
	if d.core.cfg.DockerSocket != "" {
		var networks containerengine.Networks // nil if the Docker plugin is disabled
		if d.core.cfg.DockerPlugin != "" {
			networks = node
		}
		engines = append(engines, containerengine.NewFollower(d.core.cfg.DockerSocket, networks, node, d.core.log))
	}
	if d.core.cfg.PodmanSocket != "" {
		engines = append(engines, containerengine.NewFollower(d.core.cfg.PodmanSocket, nil, node, d.core.log))
	}
	for _, engine := range engines {
		engine.Overrides = d.overrides
	}
	return engines
}

// followEngines starts the container engine followers and returns a function that stops them.
func (d *Daemon) followEngines() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, engine := range d.engines {
		running.Go(func() { engine.Run(ctx) })
	}
	return func() {
		cancel()
		running.Wait()
	}
}

// wakeEngines notifies the followers that the networks may have changed.
func (d *Daemon) wakeEngines() {
	for _, engine := range d.engines {
		engine.Wake()
	}
}

// optionWarnings describes the options of local containers and of their networks that heddle ignores.
func (d *Daemon) optionWarnings(endpoints []overlay.Endpoint) []string {
	warnings := append(plugin.OptionWarnings(endpoints), d.podmanDNSWarnings(endpoints)...)
	for _, engine := range d.engines {
		warnings = append(warnings, engine.OptionWarnings()...)
	}
	return warnings
}

// resolveContainer completes r from the container that it names, using the first engine that has
// that container. It returns the container's labels.
func (d *Daemon) resolveContainer(ctx context.Context, r *overlay.AttachRequest) (labels map[string]string, _ error) {
	if r.Container.ID == "" && r.Connect {
		return d.resolveConnect(ctx, r)
	}
	if r.Container.ID == "" {
		return nil, nil
	}
	r.Container.Engine = ""
	if err := r.Validate(); err != nil {
		return nil, err
	}

	hint := "run `docker ps` or `podman ps` as root to list running containers"
	httpjson.Waiting(ctx, "the container engines to inspect "+r.Container.ID)
	for _, engine := range d.engines {
		container, err := engine.Container(ctx, r.Container.ID)
		isEngineAbsent := errors.Is(err, containerengine.ErrAbsent)
		if isEngineAbsent && engine.Socket == d.core.cfg.PodmanSocket {
			hint = "run `docker ps` to list Docker containers, or `systemctl enable --now podman.socket` to enable the Podman API"
		}
		if isEngineAbsent || overlay.KindOf(err) == overlay.NotFound {
			continue
		}
		if err != nil {
			return nil, err
		}

		if !container.Running {
			return nil, overlay.Errorf(overlay.NotFound, "container %s is not running; start it first", container.Name)
		}
		if container.Mode == "host" {
			return nil, overlay.Errorf(overlay.Invalid,
				"container %s uses host networking; attach the host instead with `heddle attach %s --host`",
				container.Name, r.Network)
		}

		r.Name = cmp.Or(r.Name, container.Name)
		r.PID = container.PID
		r.ContainerHealth = container.EffectiveHealth()
		r.BesideEngine = container.Mode != "none"
		r.OwnName = overlay.ShortName(r.Name) != overlay.ShortName(container.Name)
		r.Container = overlay.ContainerRef{Engine: engine.Socket, ID: container.ID}
		d.undoIPv6Default(ctx, r.Container, container.PID)
		return container.Labels, nil
	}
	return nil, overlay.Errorf(overlay.NotFound, "container %s not found on this host; %s", r.Container.ID, hint)
}

// resolveConnect completes a request to connect an existing workload to an additional network. If
// the workload is a container of a configured engine, the new endpoint follows that container.
func (d *Daemon) resolveConnect(ctx context.Context, r *overlay.AttachRequest) (labels map[string]string, _ error) {
	if err := r.Validate(); err != nil {
		return nil, err
	}

	endpoints, _ := d.endpoints(ctx) // Attach reports any error
	isRequested := func(e overlay.Endpoint) bool {
		return e.Name == r.Name && string(e.NetworkID) == r.Network && e.State != overlay.EndpointLost
	}
	setsBandwidth := r.Bandwidth != overlay.BandwidthUpdate{}
	if setsBandwidth && slices.ContainsFunc(endpoints, isRequested) {
		return nil, nil // it changes the limits of an existing endpoint, which the engine may own
	}

	for _, e := range endpoints {
		container := containerOf(e)
		if e.Name != r.Name || container == "" {
			continue
		}

		r.BesideEngine = true
		byContainer := *r
		byContainer.Connect = false
		byContainer.Container.ID = container
		labels, err := d.resolveContainer(ctx, &byContainer)
		if overlay.KindOf(err) == overlay.NotFound {
			return nil, nil
		}
		*r = byContainer
		return labels, err
	}
	return nil, nil
}

// containerOf returns the name or ID by which an engine knows an endpoint's workload, or "" if it is
// not a container.
func containerOf(e overlay.Endpoint) string {
	if e.Labels[docker.LabelEndpoint] != "" {
		return e.Name
	}
	return cmp.Or(e.Container.ID, e.Labels[plugin.LabelContainer])
}

// awaitEngines waits until this host's container engines have been offered a new network. One that
// Docker itself is creating is not waited for.
func (d *Daemon) awaitEngines(ctx context.Context, network overlay.NetworkRow) {
	if network.Labels[docker.LabelNetwork] != "" {
		return
	}
	for _, engine := range d.engines {
		engine.Await(ctx, network.ID)
	}
}

// awaitAllNetworks waits until this host's container engines have been offered the networks of a
// cluster that the node has just entered, so that the next command can start containers on them.
func (d *Daemon) awaitAllNetworks(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()

	for id := range (dockerNode{d}).Networks() {
		for _, engine := range d.engines {
			engine.Await(ctx, id)
		}
	}
}

// undoIPv6Default lets a container of Docker before 26 use a dual-stack network that it is about to
// be attached to. A failure is only logged: IPv4 still works, and the attach reports a container
// that has exited.
func (d *Daemon) undoIPv6Default(ctx context.Context, container overlay.ContainerRef, pid int) {
	for _, engine := range d.engines {
		if engine.Socket != container.Engine {
			continue
		}

		disabled, err := engine.DisablesIPv6ByDefault(ctx, container.ID)
		if disabled {
			ns := datapath.NS{Path: fmt.Sprintf("/proc/%d/ns/net", pid)}
			err = d.core.kernel.EnableIPv6ByDefault(ns)
		}
		if err != nil && ctx.Err() == nil {
			d.core.log.Warn("failed to enable IPv6 in a container", "container", container.ID, "err", err)
		}
	}
}

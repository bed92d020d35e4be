//go:build linux

package engines

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/containerengine"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// Attach attaches a workload. If that is a container, its engine and its overrides complete the request.
func (e *Engines) Attach(ctx context.Context, r overlay.AttachRequest) (overlay.AttachReply, error) {
	labels, err := e.resolveContainer(ctx, &r)
	if err != nil {
		return overlay.AttachReply{}, err
	}

	// No plugin protocol says whether a container has a health check, so it stays out of service until
	// its engine does.
	if slices.ContainsFunc(e.followers, func(f *containerengine.Follower) bool { return f.WillReport(r) }) {
		r.ContainerHealth = health.ContainerUnknown
	}
	reply, err := e.attachWithOverrides(ctx, r)
	e.notifyAttached(r)

	if err == nil && len(labels) > 0 {
		endpoints, _ := e.node.Endpoints(ctx) // fails only if the daemon is stopping
		reply.Warnings = append(reply.Warnings, containerengine.LabelWarnings(labels, reply.Endpoint, endpoints)...)
	}
	return reply, err
}

// notifyAttached makes the followers look at a container that was attached. Docker sends an event for
// those that it attaches itself.
func (e *Engines) notifyAttached(r overlay.AttachRequest) {
	for _, f := range e.followers {
		if r.Container.Engine == f.Socket || r.Sandbox == "" && f.WillReport(r) {
			f.Attached(cmp.Or(r.Container.ID, r.Labels[plugin.LabelContainer]))
		}
	}
}

// resolveContainer completes r from the container that it names, if any. It returns the container's labels.
func (e *Engines) resolveContainer(ctx context.Context, r *overlay.AttachRequest) (labels map[string]string, _ error) {
	if r.Container.ID == "" && r.Connect {
		return e.resolveConnect(ctx, r)
	}
	if r.Container.ID == "" {
		return nil, nil
	}
	r.Container.Engine = ""
	if err := r.Validate(); err != nil {
		return nil, err
	}

	socket, container, err := e.inspect(ctx, r.Container.ID)
	if err != nil {
		return nil, err
	}
	if *r, err = forContainer(*r, socket, container); err != nil {
		return nil, err
	}
	e.undoIPv6Default(ctx, r.Container, container.PID)
	return container.Labels, nil
}

// inspect returns the container with a name or an ID from the first engine that has it, and that engine's socket.
func (e *Engines) inspect(ctx context.Context, ref string) (socket string, _ containerengine.Container, _ error) {
	hint := "run `docker ps` or `podman ps` as root to list running containers"
	httpjson.Waiting(ctx, "the container engines to inspect "+ref)
	for _, f := range e.followers {
		container, err := f.Container(ctx, ref)
		isEngineAbsent := errors.Is(err, containerengine.ErrAbsent)
		if isEngineAbsent && f.Socket == e.cfg.PodmanSocket {
			hint = "run `docker ps` to list Docker containers, or `systemctl enable --now podman.socket` to enable the Podman API"
		}
		if !isEngineAbsent && overlay.KindOf(err) != overlay.NotFound {
			return f.Socket, container, err
		}
	}
	return "", containerengine.Container{}, overlay.Errorf(overlay.NotFound, "container %s not found on this host; %s", ref, hint)
}

// forContainer returns the request that attaches a container of the engine at a socket.
func forContainer(r overlay.AttachRequest, socket string, c containerengine.Container) (overlay.AttachRequest, error) {
	if !c.Running {
		return r, overlay.Errorf(overlay.NotFound, "container %s is not running; start it first", c.Name)
	}
	if c.Mode == "host" {
		return r, overlay.Errorf(overlay.Invalid,
			"container %s uses host networking; attach the host instead with `heddle attach %s --host`", c.Name, r.Network)
	}

	r.Name = cmp.Or(r.Name, c.Name)
	r.PID = c.PID
	r.ContainerHealth = c.EffectiveHealth()
	r.BesideEngine = c.Mode != "none"
	r.OwnName = overlay.ShortName(r.Name) != overlay.ShortName(c.Name)
	r.Container = overlay.ContainerRef{Engine: socket, ID: c.ID}
	return r, nil
}

// resolveConnect completes a request to connect an existing workload to an additional network. If
// the workload is a container of a configured engine, the new endpoint follows that container.
func (e *Engines) resolveConnect(ctx context.Context, r *overlay.AttachRequest) (labels map[string]string, _ error) {
	if err := r.Validate(); err != nil {
		return nil, err
	}
	endpoints, _ := e.node.Endpoints(ctx) // the attach reports any error
	container := containerToConnect(*r, endpoints)
	if container == "" {
		return nil, nil
	}

	r.BesideEngine = true
	byContainer := *r
	byContainer.Connect = false
	byContainer.Container.ID = container
	labels, err := e.resolveContainer(ctx, &byContainer)
	if overlay.KindOf(err) == overlay.NotFound {
		return nil, nil
	}
	*r = byContainer
	return labels, err
}

// containerToConnect returns the container that a request connects to an additional network, or "".
func containerToConnect(r overlay.AttachRequest, local []overlay.Endpoint) string {
	isRequested := func(e overlay.Endpoint) bool {
		return e.Name == r.Name && string(e.NetworkID) == r.Network && e.State != overlay.EndpointLost
	}
	setsBandwidth := r.Bandwidth != overlay.BandwidthUpdate{}
	if setsBandwidth && slices.ContainsFunc(local, isRequested) {
		return "" // it changes the limits of an existing endpoint, which the engine may own
	}

	for _, e := range local {
		if container := containerOf(e); e.Name == r.Name && container != "" {
			return container
		}
	}
	return ""
}

// undoIPv6Default lets a container of Docker before 26 use a dual-stack network that it is about to
// be attached to. A failure is only logged: IPv4 still works, and the attach reports a container
// that has exited.
func (e *Engines) undoIPv6Default(ctx context.Context, container overlay.ContainerRef, pid int) {
	for _, f := range e.followers {
		if f.Socket != container.Engine {
			continue
		}

		disabled, err := f.DisablesIPv6ByDefault(ctx, container.ID)
		if disabled {
			err = e.node.EnableIPv6ByDefault(pid)
		}
		if err != nil && ctx.Err() == nil {
			e.log.Warn("failed to enable IPv6 in a container", "container", container.ID, "err", err)
		}
	}
}

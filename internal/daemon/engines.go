//go:build linux

package daemon

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/containerengine"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// newEngines creates a follower for each configured container engine.
func (d *Daemon) newEngines() (all []*containerengine.Follower) {
	node := dockerNode{d}
	if d.core.cfg.DockerSocket != "" {
		var networks containerengine.Networks // nil if the Docker plugin is disabled
		if d.core.cfg.DockerPlugin != "" {
			networks = node
		}
		all = append(all, containerengine.NewFollower(d.core.cfg.DockerSocket, networks, node, d.core.log))
	}
	if d.core.cfg.PodmanSocket != "" {
		all = append(all, containerengine.NewFollower(d.core.cfg.PodmanSocket, nil, node, d.core.log))
	}
	return all
}

// followEngines starts the container engine followers and returns a function that stops them.
func (d *Daemon) followEngines() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var all sync.WaitGroup
	for _, f := range d.engines {
		all.Go(func() { f.Run(ctx) })
	}
	return func() { cancel(); all.Wait() }
}

// wakeEngines notifies the followers that the networks may have changed.
func (d *Daemon) wakeEngines() {
	for _, f := range d.engines {
		f.Wake()
	}
}

// engineProblems returns the problems that the container engine followers report.
func (d *Daemon) engineProblems() (out []string) {
	for _, f := range d.engines {
		out = append(out, f.Problems()...)
	}
	return out
}

// resolveContainer completes r from the container that it names, using the first engine that has
// that container.
func (d *Daemon) resolveContainer(ctx context.Context, r *overlay.AttachRequest) error {
	if r.Container.ID == "" && r.Connect {
		return d.resolveConnect(ctx, r)
	}
	if r.Container.ID == "" {
		return nil
	}
	r.Container.Engine = ""
	if err := r.Validate(); err != nil {
		return err
	}
	hint := "run `docker ps` or `podman ps` as root to list running containers"
	httpjson.Waiting(ctx, "the container engines to inspect "+r.Container.ID)
	for _, f := range d.engines {
		c, err := f.Container(ctx, r.Container.ID)
		switch {
		case errors.Is(err, containerengine.ErrAbsent) && f.Socket == d.core.cfg.PodmanSocket:
			hint = "run `docker ps` to list Docker containers, or `systemctl enable --now podman.socket` to enable the Podman API"
			continue
		case errors.Is(err, containerengine.ErrAbsent), overlay.KindOf(err) == overlay.NotFound:
			continue
		case err != nil:
			return err
		case !c.Running:
			return overlay.Errorf(overlay.NotFound,
				"container %s is not running; start it first", c.Name)
		case c.Mode == "host":
			return overlay.Errorf(overlay.Invalid, "container %s uses host networking; attach the host instead with `heddle attach %s --host`", c.Name, r.Network)
		}
		r.Name, r.PID, r.BesideEngine = cmp.Or(r.Name, c.Name), c.PID, c.Mode != "none"
		r.OwnName = overlay.ShortName(r.Name) != overlay.ShortName(c.Name)
		r.Container = overlay.ContainerRef{Engine: f.Socket, ID: c.ID}
		d.undoIPv6Default(ctx, r.Container, c.PID)
		return nil
	}
	return overlay.Errorf(overlay.NotFound,
		"container %s not found on this host; %s", r.Container.ID, hint)
}

// resolveConnect completes a request to connect an existing workload to an additional network. If
// the workload is a container of a configured engine, the new endpoint follows that container.
func (d *Daemon) resolveConnect(ctx context.Context, r *overlay.AttachRequest) error {
	if err := r.Validate(); err != nil {
		return err
	}
	own, _ := d.endpoints(ctx) // Attach reports any error
	if r.Bandwidth != (overlay.BandwidthUpdate{}) && slices.ContainsFunc(own, func(e overlay.Endpoint) bool {
		return e.Name == r.Name && string(e.NetworkID) == r.Network && e.State != overlay.EndpointLost
	}) {
		return nil // it changes the limits of an existing endpoint, which the engine may own
	}
	for _, e := range own {
		id := cmp.Or(e.Container.ID, e.Labels[plugin.LabelContainer])
		if e.Labels[docker.LabelEndpoint] != "" {
			id = e.Name
		}
		if e.Name != r.Name || id == "" {
			continue
		}
		r.BesideEngine = true
		following := *r
		following.Connect, following.Container.ID = false, id
		err := d.resolveContainer(ctx, &following)
		if overlay.KindOf(err) == overlay.NotFound {
			return nil
		}
		*r = following
		return err
	}
	return nil
}

func (n dockerNode) Release(ctx context.Context, at overlay.Endpoint) error {
	return n.d.docker.Release(ctx, at)
}

func (n dockerNode) Describe(ctx context.Context, what overlay.Description) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.Describe(ctx, what)
}

func (n dockerNode) Supersede(ctx context.Context, manual, docker overlay.EndpointID) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.Supersede(ctx, manual, docker)
}

func (n dockerNode) Reattach(ctx context.Context, c overlay.ContainerRef, pid int) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	n.d.undoIPv6Default(ctx, c, pid)
	return a.Reattach(ctx, c, pid)
}

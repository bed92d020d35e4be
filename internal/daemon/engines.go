//go:build linux

package daemon

import (
	"cmp"
	"context"
	"errors"
	"sync"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/containerengine"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// newEngines makes the followers of the container engines that the configuration names.
func (d *Daemon) newEngines() (all []*containerengine.Follower) {
	side := dockerNode{d}
	if d.core.cfg.DockerSocket != "" {
		var networks containerengine.Networks // none where Docker has no driver for them
		if d.core.cfg.DockerPlugin != "" {
			networks = side
		}
		all = append(all, containerengine.NewFollower(d.core.cfg.DockerSocket, networks, side, d.core.log))
	}
	if d.core.cfg.PodmanSocket != "" {
		all = append(all, containerengine.NewFollower(d.core.cfg.PodmanSocket, nil, side, d.core.log))
	}
	return all
}

// followEngines begins to follow the container engines; stop ends it.
func (d *Daemon) followEngines() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var all sync.WaitGroup
	for _, f := range d.engines {
		all.Go(func() { f.Run(ctx) })
	}
	return func() { cancel(); all.Wait() }
}

// wakeEngines says that the cluster's networks may have changed.
func (d *Daemon) wakeEngines() {
	for _, f := range d.engines {
		f.Wake()
	}
}

// engineProblems are what stands between heddle and the container engines.
func (d *Daemon) engineProblems() (out []string) {
	for _, f := range d.engines {
		out = append(out, f.Problems()...)
	}
	return out
}

// contained finds the container that a request names, in the first engine that has it.
func (d *Daemon) contained(ctx context.Context, r *overlay.AttachRequest) error {
	if r.Container.ID == "" && r.Connect {
		return d.connected(ctx, r)
	}
	if r.Container.ID == "" {
		return nil
	}
	r.Container.Engine = ""
	if err := r.Validate(); err != nil {
		return err
	}
	hint := "`docker ps` or `podman ps` lists what runs, as root"
	httpjson.Waiting(ctx, "the container engines to describe "+r.Container.ID)
	for _, f := range d.engines {
		c, err := f.Container(ctx, r.Container.ID)
		switch {
		case errors.Is(err, containerengine.ErrAbsent) && f.Socket == d.core.cfg.PodmanSocket:
			hint = "`docker ps` lists Docker's, and Podman answers after `systemctl enable --now podman.socket`"
			continue
		case errors.Is(err, containerengine.ErrAbsent), overlay.KindOf(err) == overlay.NotFound:
			continue
		case err != nil:
			return err
		case !c.Running:
			return overlay.Errorf(overlay.NotFound,
				"container %s does not run; start it first", c.Name)
		case c.Mode == "host":
			return overlay.Errorf(overlay.Invalid, "container %s has the host's own network; attach the host with `heddle attach %s --host`", c.Name, r.Network)
		}
		r.Name, r.PID, r.BesideEngine = cmp.Or(r.Name, c.Name), c.PID, c.Mode != "none"
		r.Container = overlay.ContainerRef{Engine: f.Socket, ID: c.ID}
		d.undoIPv6Default(ctx, r.Container, c.PID)
		return nil
	}
	return overlay.Errorf(overlay.NotFound,
		"no container engine of this host has a container %s; %s", r.Container.ID, hint)
}

// connected completes the request for a further network of a workload that is a container: it
// follows the container, where an engine that heddle asks has it.
func (d *Daemon) connected(ctx context.Context, r *overlay.AttachRequest) error {
	if err := r.Validate(); err != nil {
		return err
	}
	own, _ := d.endpoints(ctx) // the attach tells of an error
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
		err := d.contained(ctx, &following)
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

func (n dockerNode) Reattach(ctx context.Context, c overlay.ContainerRef, pid int) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	n.d.undoIPv6Default(ctx, c, pid)
	return a.Reattach(ctx, c, pid)
}

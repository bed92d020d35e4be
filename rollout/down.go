package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/manifest"
	"github.com/heddle-net/heddle/rollout/compose"
	"github.com/heddle-net/heddle/rollout/plan"
	"github.com/heddle-net/heddle/rollout/stack"
)

// teardown is the removal of a project.
type teardown struct {
	*rollout
	removal   stack.Removal
	changes   []manifest.Change // of the removal
	elsewhere []string          // the containers on other hosts
}

// Down removes a project's containers, sent files, networks and heddle services. It keeps all volumes.
func Down(ctx context.Context, options Options) error {
	all := options // the other profiles have hosts, hooks and dependencies too
	all.Compose.Flags = append(slices.Clone(options.Compose.Flags), "--profile=*")
	r, err := newRollout(ctx, all)
	if err != nil {
		r, err = newRollout(ctx, options)
	}

	t := &teardown{rollout: r}
	if err == nil {
		defer r.close()
		r.printScope()
		err = r.mergeErrors(t.prepare(ctx))
	}
	if err != nil {
		return errors.Join(err, errors.New("no container was changed"))
	}
	if r.DryRun {
		return nil
	}

	r.isDeploying.Store(true)
	if err := t.remove(ctx); err != nil {
		return fmt.Errorf("%w; run the command again to finish", err)
	}
	if len(t.elsewhere) > 0 && len(t.Hosts) == 0 {
		return fmt.Errorf("cannot remove %s from hosts that the file does not list; add them to x-heddle, and run the command again", overlay.Several(t.elsewhere))
	}
	return nil
}

func (t *teardown) prepare(ctx context.Context) error {
	var problems []error
	for _, address := range t.targets() {
		_, err := t.connect(ctx, address)
		problems = append(problems, err)
	}
	if len(t.Hosts) == 0 && errors.Join(problems...) == nil {
		problems = append(problems, t.connectToAll(ctx)) // a host without a service may have orphans
	}
	if err := errors.Join(problems...); err != nil {
		return errors.Join(err, errors.New("to leave a host as it is, list the others in --hosts"))
	}
	if err := t.lockHosts(ctx); err != nil {
		return err
	}

	t.removal = stack.Removal{Project: t.project.Name, Users: map[string]string{}}
	for _, h := range t.hosts {
		if err := t.planHost(ctx, h); err != nil {
			return h.wrap(err)
		}
	}
	t.lookAround(ctx)
	for _, c := range t.sightings() {
		if c.host == nil {
			t.elsewhere = append(t.elsewhere, c.Container+" on "+c.Host)
		}
	}

	err := t.planDefinitions(ctx)
	t.warnAboutRisks()
	return t.faceRisks(ctx, err)
}

func (t *teardown) planHost(ctx context.Context, h *host) error {
	all, err := h.docker.list(ctx)
	h.found = nil
	for _, c := range all {
		// `docker run` passes on the labels of an image that Compose has built, but they include neither of these.
		if isComposes := cmp.Or(c.Labels[composelabel.ConfigHash], c.Labels[composelabel.Hook]) != ""; !isComposes || c.Labels[composelabel.Project] != t.project.Name {
			for network := range c.NetworkSettings.Networks {
				t.removal.Users[network] = "the container " + c.name() + " on " + h.name()
			}
			continue
		}

		h.found = append(h.found, c)
		t.Note(fmt.Sprintf("plan: %s on %s: remove %s", c.Labels[composelabel.Service], h.name(), c.name()))
		for _, m := range c.Mounts {
			hasSentFiles := slices.ContainsFunc(c.Mounts, func(other dockerMount) bool { return other.Name == m.Name && other.isFileVolume() })
			if anonymousVolume.MatchString(m.Name) && !hasSentFiles && c.Labels[composelabel.OneOff] == "False" {
				t.risks = append(t.risks, risk{subject: h.name() + ": " + c.Labels[composelabel.Service], text: fmt.Sprintf(
					"%s is in the anonymous volume %s, which is kept, but a later rollout starts with an empty one; copy any data that you need to a named volume",
					m.Destination, m.Name)})
			}
		}
	}
	return err
}

// planDefinitions does not depend on `stack: true`, which the file may have lost since.
func (t *teardown) planDefinitions(ctx context.Context) error {
	if len(t.elsewhere) > 0 || len(t.hosts) < len(t.project.ListedHosts()) {
		t.Note("plan: keep " + cmp.Or(overlay.Several(t.elsewhere), "the containers on the other hosts") + ", and so the project's heddle networks and services")
		return nil
	}
	if t.readDefinitions(ctx) != nil { // hosts outside one cluster have no stack
		return nil
	}

	d := t.definitions
	planned, err := t.removal.Plan(t.removal.Emptied(d.cluster), manifest.Options{OnWorker: d.host.status.Role == overlay.Worker})
	if t.changes = planned.Changes; len(t.changes) > 0 && d.noManager != nil {
		return fmt.Errorf("cannot remove the project's networks and services without a manager: %w", d.noManager)
	}
	for _, change := range t.changes {
		t.Note("plan: " + change.String())
	}
	for _, reason := range t.removal.Kept(d.cluster) {
		t.Note("plan: " + reason)
	}
	return err
}

// remove stops at a failure, so that no service loses its dependencies while it runs. Orphans and hooks go first.
func (t *teardown) remove(ctx context.Context) error {
	for _, s := range slices.Backward(append(slices.Clone(t.project.Selected), nil)) {
		var group errgroup.Group
		for _, h := range t.hosts {
			for _, c := range h.found {
				isReplica := c.Labels[composelabel.OneOff] == "False" && c.Labels[composelabel.Hook] == ""
				if own := t.project.Services[c.Labels[composelabel.Service]]; isReplica && own == s || !isReplica && s == nil {
					group.Go(func() error {
						return h.takeDown(ctx, c, cmp.Or(s, &compose.Service{Name: c.Labels[composelabel.Service]}))
					})
				}
			}
		}
		if err := group.Wait(); err != nil {
			return err
		}
	}

	if err := t.removeDefinitions(ctx); err != nil {
		return err
	}
	for _, h := range t.hosts {
		if err := cmp.Or(h.removeUnusedFiles(ctx), t.removeNetworks(ctx, h)); err != nil {
			return h.wrap(err)
		}
	}
	return nil
}

func (h *host) takeDown(ctx context.Context, c listedContainer, service *compose.Service) error {
	s := newService(service, h)
	s.say("remove %s", c.name())
	err := s.remove(ctx, []plan.Container{{ID: c.ID, Name: c.name(), State: c.State}})

	// Docker is already removing a container of `compose run --rm`, or one that a killed command has asked it to.
	if now, inspectErr := h.docker.inspect(ctx, c.ID); err != nil && (isNotFound(inspectErr) || now.State.Status == "removing") {
		_, err = h.docker.do(ctx, http.MethodPost, "/containers/"+c.ID+"/wait?condition=removed", nil)
	}
	return s.wrap(ignoreNotFound(err))
}

// removeDefinitions also waits for Docker's copies of the networks, which the next rollout would take for others.
func (t *teardown) removeDefinitions(ctx context.Context) error {
	if len(t.changes) == 0 {
		return nil
	}
	settle(ctx, func() bool {
		endpoints, _ := t.definitions.host.clusterEndpoints(ctx)
		return slices.ContainsFunc(endpoints, func(e overlay.Endpoint) bool { return e.Labels[composelabel.Project] == t.project.Name })
	})
	if err := t.applyDefinitions(ctx, t.removal); err != nil {
		return fmt.Errorf("failed to remove the project's networks and services: %w", err)
	}

	for _, h := range t.hosts {
		for _, change := range t.changes {
			settle(ctx, func() bool { _, err := h.docker.network(ctx, change.Name); return err == nil })
		}
	}
	return nil
}

// settle waits a while for the managers or Docker to notice a removal. A later step reports what remains.
func settle(ctx context.Context, isPending func() bool) {
	const patience = 15 * time.Second
	for began := time.Now(); time.Since(began) < patience && isPending(); {
		if pause(ctx) != nil {
			return
		}
	}
}

// removeNetworks removes those that Compose has created, except one that even a stopped container needs.
func (t *teardown) removeNetworks(ctx context.Context, h *host) error {
	var networks []dockerNetwork
	err := h.docker.get(ctx, "/networks", &networks)
	for _, n := range networks {
		_, isComposes := n.Labels[composelabel.Version] // some builds leave its value empty
		switch user := t.removal.Users[n.Name]; {
		case n.Labels[composelabel.Project] != t.project.Name || !isComposes || t.project.IsExternal(n.Name):
		case user != "":
			h.say("keep network %s, because it has %s", n.Name, user)
		default:
			h.say("remove network %s", n.Name)
			_, removeErr := h.docker.do(ctx, http.MethodDelete, "/networks/"+n.ID, nil)
			err = cmp.Or(err, ignoreNotFound(removeErr))
		}
	}
	return err
}

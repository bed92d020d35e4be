package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local/sshdial"
	"github.com/heddle-net/heddle/rollout/compose"
	"github.com/heddle-net/heddle/rollout/plan"
	"github.com/heddle-net/heddle/rollout/stack"
)

// This file removes a project from its hosts, except for its data.

// labelVersion is only on the objects that Compose itself has created.
const labelVersion = "com.docker.compose.version"

// teardown is the removal of a project, or of its named services.
type teardown struct {
	*rollout
	containers map[*host][]listedContainer // to remove
	omitsHosts bool                        // --hosts leaves out some of the file's
	elsewhere  []string                    // the containers that keep running on other hosts

	removal     *stack.Removal // see planRemoval
	ownNetworks []string       // those that it removes
}

// Down removes the containers, sent files, networks and heddle services of a project, or only the named services. It keeps all volumes.
func Down(ctx context.Context, options Options) error {
	r, err := loadAllProfiles(ctx, options)
	t := &teardown{rollout: r, containers: map[*host][]listedContainer{}}
	if err == nil {
		defer r.close()
		r.printScope()
		err = t.prepare(ctx)
	}
	if err != nil {
		return refusedWith(ctx, err)
	}

	if !r.DryRun {
		r.isDeploying.Store(true)
		if err := t.remove(ctx); err != nil {
			return fmt.Errorf("%w; run the command again to finish", interruptedOr(ctx, err))
		}
	}
	return t.checkElsewhere()
}

// loadAllProfiles finds the hosts, hooks and dependencies of every profile. If a profile cannot be loaded, its containers
// count as orphans.
func loadAllProfiles(ctx context.Context, options Options) (*rollout, error) {
	all := options
	all.Compose.Flags = append(slices.Clone(options.Compose.Flags), "--profile=*")
	if r, err := newRollout(ctx, all); err == nil {
		return r, nil
	}
	return newRollout(ctx, options)
}

func (t *teardown) prepare(ctx context.Context) error {
	addresses, listed := slices.Clone(t.targets()), t.project.ListedHosts()
	chosen, _ := matchHosts(listed, t.Hosts, true)
	for _, address := range listed {
		given, isChosen := chosen[address]
		if isOmitted := len(t.Hosts) > 0 && !isChosen; isOmitted {
			t.omitsHosts = true
		} else if address = cmp.Or(given, address); len(t.Services) == 0 && !slices.Contains(addresses, address) {
			addresses = append(addresses, address) // it has no service, but may have orphans
		}
	}
	if err := t.connectAndLock(ctx, addresses); err != nil {
		return err
	}

	for _, h := range t.hosts {
		if err := t.planHost(ctx, h); err != nil {
			return h.wrap(err)
		}
	}
	t.lookAround(ctx)
	for _, c := range t.sightings() {
		if c.host == nil && t.includes(c.Service) {
			t.elsewhere = append(t.elsewhere, c.Container+" on "+c.Host)
		}
	}
	if len(t.elsewhere) > 0 && !t.omitsHosts {
		t.risks = append(t.risks, risk{subject: overlay.Several(t.elsewhere), text: "the host is not listed, so the container keeps running without the others"})
	}
	err := t.planRemoval(ctx)
	t.warnAboutRisks()
	return t.faceRisks(ctx, err)
}

// connectAndLock needs every host, so that a command does not change only some of them by accident.
func (r *rollout) connectAndLock(ctx context.Context, addresses []sshdial.Host) error {
	for _, address := range addresses {
		if _, err := r.connect(ctx, address); err != nil && len(addresses) > 1 {
			return errors.Join(err, fmt.Errorf("cannot continue without %s; to leave it as it is, list the other hosts in --hosts", address.Name()))
		} else if err != nil {
			return err
		}
	}
	return r.lockHosts(ctx)
}

func refusedWith(ctx context.Context, err error) error {
	return errors.Join(interruptedOr(ctx, err), errors.New("no container was changed"))
}

func interruptedOr(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return errInterrupted
	}
	return err
}

func (t *teardown) includes(service string) bool {
	return len(t.Services) == 0 || slices.Contains(t.Services, service)
}

func (t *teardown) planHost(ctx context.Context, h *host) error {
	all, err := h.docker.list(ctx, labelProject+"="+t.project.Name)
	if err != nil {
		return err
	}

	anonymous := map[string]bool{}
	for _, c := range all {
		name := c.Labels[labelService]
		// `docker run` passes on the labels of an image that Compose has built, but they include neither of these.
		if isComposes := c.Labels[labelHash] != "" || c.Labels[labelHook] != ""; !isComposes {
			continue
		}
		if s := t.project.Services[name]; !t.includes(name) {
			if s != nil && c.isRunning() && slices.ContainsFunc(s.Parents(), func(p *compose.Service) bool { return t.includes(p.Name) }) {
				return fmt.Errorf("cannot remove a service whose namespace or volumes %s shares; name %[1]s too", name)
			}
			continue
		}

		t.containers[h] = append(t.containers[h], c)
		t.Note(fmt.Sprintf("plan: %s on %s: remove %s", name, h.name(), c.name()))
		for _, m := range c.anonymousData() {
			if !anonymous[m.Name] && c.Labels[labelOneOff] == "False" {
				anonymous[m.Name] = true
				t.risks = append(t.risks, risk{subject: h.name() + ": " + name, text: fmt.Sprintf(
					"%s is in the anonymous volume %s, which is kept, but a later rollout starts with an empty one, and `docker volume prune` deletes it; copy any data that you need to a named volume",
					m.Destination, m.Name)})
			}
		}
	}

	networks, err := t.networksOf(ctx, h)
	for _, n := range networks {
		t.Note(fmt.Sprintf("plan: on %s: remove network %s", h.name(), n.Name))
	}
	if len(t.containers[h]) == 0 && len(networks) == 0 && err == nil {
		t.Note(fmt.Sprintf("plan: on %s: nothing to remove", h.name()))
	}
	return err
}

// anonymousData returns the mounts of anonymous volumes, except those of sent files.
func (c listedContainer) anonymousData() []dockerMount {
	return slices.DeleteFunc(slices.Clone(c.Mounts), func(m dockerMount) bool {
		hasSentFiles := slices.ContainsFunc(c.Mounts, func(other dockerMount) bool { return other.Name == m.Name && other.isFileVolume() })
		return hasSentFiles || !anonymousVolume.MatchString(m.Name)
	})
}

// networksOf returns the networks that Compose has created for the project, unless the file now calls them external.
func (t *teardown) networksOf(ctx context.Context, h *host) (networks []dockerNetwork, err error) {
	if len(t.Services) > 0 {
		return nil, nil
	}
	err = h.docker.get(ctx, "/networks", &networks)
	return slices.DeleteFunc(networks, func(n dockerNetwork) bool {
		isExternal := func(wanted compose.Network) bool { return wanted.External && wanted.Name == n.Name }
		_, isComposes := n.Labels[labelVersion] // some builds leave its value empty
		return n.Labels[labelProject] != t.project.Name || !isComposes ||
			slices.ContainsFunc(slices.Collect(maps.Values(t.project.Networks)), isExternal)
	}), err
}

// removalStage returns when to remove a container: 0 for orphans, hooks and one-off containers, and otherwise a higher
// number than for any service that depends on its own.
func removalStage(p *compose.Project, labels map[string]string) int {
	s := p.Services[labels[labelService]]
	if s == nil || labels[labelOneOff] != "False" || labels[labelHook] != "" {
		return 0
	}
	stages := map[*compose.Service]int{}
	var stageOf func(*compose.Service) int
	stageOf = func(s *compose.Service) int {
		if stages[s] == 0 {
			stages[s] = 1
			for _, dependent := range s.Dependents() {
				stages[s] = max(stages[s], stageOf(dependent)+1)
			}
		}
		return stages[s]
	}
	return stageOf(s)
}

// remove stops at a failure, so that no service loses its dependencies while it runs.
func (t *teardown) remove(ctx context.Context) error {
	for stage := range len(t.project.Services) + 1 {
		var group errgroup.Group
		for h, containers := range t.containers {
			for _, c := range containers {
				if removalStage(t.project, c.Labels) == stage {
					group.Go(func() error { return h.wrap(h.takeDown(ctx, c, stage > 0)) })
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
		if err := cmp.Or(h.removeUnusedFiles(ctx), t.removeNetworks(ctx, h), t.printKeptVolumes(ctx, h)); err != nil {
			return h.wrap(err)
		}
	}
	return nil
}

func (h *host) takeDown(ctx context.Context, c listedContainer, hasHooks bool) error {
	s := newService(&compose.Service{Name: c.Labels[labelService]}, h)
	if hasHooks {
		s.PreStop = h.project.Services[s.Name].PreStop
	}
	s.say("remove %s", c.name())
	err := s.remove(ctx, []plan.Container{{ID: c.ID, Name: c.name(), State: c.State}})
	if err == nil {
		return nil
	}

	// Docker is already removing a container of `compose run --rm`, or one that a killed command has asked it to.
	if now, inspectErr := h.docker.inspect(ctx, c.ID); isNotFound(inspectErr) || now.State.Status == "removing" {
		_, err = h.docker.do(ctx, http.MethodPost, "/containers/"+c.ID+"/wait?condition=removed", nil)
	}
	if ignoreNotFound(err) != nil {
		return fmt.Errorf("failed to remove %s: %w", c.name(), err)
	}
	return nil
}

func (t *teardown) removeNetworks(ctx context.Context, h *host) error {
	networks, err := t.networksOf(ctx, h)
	others, listErr := h.docker.list(ctx)
	if err = cmp.Or(err, listErr); err != nil {
		return err
	}
	for _, n := range networks {
		// Docker would remove the network of a stopped container, which then cannot start.
		isUser := func(c listedContainer) bool { _, uses := c.NetworkSettings.Networks[n.Name]; return uses }
		if i := slices.IndexFunc(others, isUser); i >= 0 {
			h.say("keep network %s, which %s uses", n.Name, others[i].name())
			continue
		}
		h.say("remove network %s", n.Name)
		if _, err := h.docker.do(ctx, http.MethodDelete, "/networks/"+n.ID, nil); ignoreNotFound(err) != nil {
			return fmt.Errorf("failed to remove network %s: %w", n.Name, err)
		}
	}
	return nil
}

func (t *teardown) printKeptVolumes(ctx context.Context, h *host) error {
	var all struct {
		Volumes []struct {
			Name   string
			Labels map[string]string
		}
	}
	err := h.docker.get(ctx, "/volumes", &all)

	var kept []string
	for _, v := range all.Volumes {
		wasMounted := slices.ContainsFunc(t.containers[h], func(c listedContainer) bool {
			return slices.ContainsFunc(c.Mounts, func(m dockerMount) bool { return m.Name == v.Name })
		})
		if wasMounted || len(t.Services) == 0 && v.Labels[labelProject] == t.project.Name {
			kept = append(kept, v.Name)
		}
	}
	for _, name := range slices.Sorted(slices.Values(kept)) {
		h.say("keep volume %s", name)
	}
	return err
}

// checkElsewhere fails if containers remain on other hosts, unless --hosts has selected only some of the file's.
func (t *teardown) checkElsewhere() error {
	switch remaining := overlay.Several(t.elsewhere); {
	case remaining == "":
	case t.omitsHosts:
		t.warn("%s still runs on hosts that --hosts omits: %s", t.project.Name, remaining)
	default:
		return fmt.Errorf("cannot remove %s from hosts that are not listed for it: %s; add them to x-heddle or --hosts, and run the command again", t.project.Name, remaining)
	}
	return nil
}

package rollout

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/manifest"
	"github.com/heddle-net/heddle/rollout/compose"
	"github.com/heddle-net/heddle/rollout/plan"
)

// preflight fetches the images, and returns every reason to leave the containers alone.
func (r *rollout) preflight(ctx context.Context) error {
	var problems []error
	for _, h := range r.hosts {
		problems = append(problems, h.preflight(ctx))
	}
	if err := errors.Join(problems...); err != nil {
		return err
	}

	releaseOutput := r.holdOutput()
	refusals := r.checkPlans(ctx)
	isRefused := refusals != nil || r.Strict && len(r.risks) > 0
	for _, s := range r.services() {
		if isRefused {
			break
		}
		s.warnAboutClients(ctx)
		s.warnAboutWayBack()
		if r.DryRun {
			s.printPlan()
		}
	}
	r.warnAboutRisks()

	// Without the switch, scripts may expect a line for each host.
	releaseOutput(func(line string) bool { return isRefused || r.stack != nil && isRemark(line) })
	return r.faceRisks(ctx, refusals)
}

func (r *rollout) checkPlans(ctx context.Context) error {
	problems := r.makePlans(ctx)
	if r.markReruns() {
		problems = r.makePlans(ctx)
	}
	var changes []manifest.Change
	if r.stack != nil {
		for _, s := range r.services() {
			problems = append(problems, s.wrap(s.findHeldPorts(ctx)))
		}
		var err error
		changes, err = r.planDefinitions(ctx)
		problems = append(problems, err)
	}
	r.printChanges(ctx, changes)

	for _, s := range r.services() {
		for _, err := range s.checkPlan(ctx) {
			problems = append(problems, s.wrap(err))
		}
		if !s.creates() {
			s.noteListeners(ctx)
		}
	}
	problems = append(problems, r.checkCluster(ctx))
	r.checkSkippedJobs()
	problems = append(problems, r.checkEffects(ctx, errors.Join(problems...)))
	r.noteCopies()
	return errors.Join(append(problems, r.checkCopies(ctx)...)...)
}

func (r *rollout) makePlans(ctx context.Context) (problems []error) {
	for _, selected := range r.project.Selected { // a plan depends on those of the dependencies
		for _, s := range r.instances[selected.Name] {
			problems = append(problems, s.wrap(s.makePlan(ctx)))
		}
	}
	return problems
}

func (h *host) preflight(ctx context.Context) error {
	if err := h.findContainers(ctx); err != nil {
		return h.wrap(err)
	}
	problems := []error{h.fetchImages(ctx)}
	for _, s := range h.services {
		problems = append(problems, s.wrap(s.checkNetworks(ctx)))
	}
	if err := errors.Join(problems...); err != nil {
		return err
	}
	return h.wrap(h.examine(ctx))
}

func (s *service) makePlan(ctx context.Context) (err error) {
	s.followParents()
	if s.hadHook, err = s.runsHook(ctx); err != nil {
		return err
	}
	if s.before, err = s.observe(ctx); err != nil {
		return err
	}
	wanted, containers := s.wanted(), planned(s.before)
	s.steps, err = plan.Steps(wanted, containers)
	// The other checks continue with the remedy, so that one run reports everything.
	if err != nil {
		var otherErr error
		wanted.Order = plan.StopFirst
		if s.steps, otherErr = plan.Steps(wanted, containers); otherErr == nil {
			err = fmt.Errorf("%w; --allow-downtime chooses stop-first wherever it is needed", err)
			err = &Refusal{err, []compose.Fix{s.Fix("deploy.update_config.order", plan.StopFirst)}}
		}
	}
	s.wasMidway = plan.IsMidway(containers)
	s.isReplaced = s.plans(plan.Recreate) || slices.ContainsFunc(containers, func(c plan.Container) bool { return c.Change != "" })
	return err
}

func (s *service) checkPlan(ctx context.Context) []error {
	problems := s.checkHookBinds(ctx)
	if !s.startsAny() {
		return problems
	}
	problems = append(problems, s.checkBinds(ctx)...)
	problems = append(problems, s.host.checkActive(), s.checkSidecars())
	if !s.wasRunning() {
		problems = append(problems, s.checkTwins(ctx))
	}
	return problems
}

func (s *service) printPlan() {
	for _, step := range s.steps {
		s.say("would %s", describe(step, s.before))
	}
	if len(s.steps) == 0 {
		s.say("unchanged")
	}
}

func (s *service) warnAboutClients(ctx context.Context) {
	cannotDrain := slices.ContainsFunc(s.before, func(c container) bool { return c.Change != "" && c.Ready && c.heddle == nil })
	if cannotDrain && !strings.HasPrefix(s.NetworkMode, "service:") {
		s.say("warning: it is not in a heddle network, so it cannot be drained, and receives connections until it stops")
	}
	if getsNewAddress := s.isReplaced && s.plans(plan.Start); !getsNewAddress {
		return
	}

	var stale []string
	for _, dependent := range s.Dependents() {
		instances := s.host.instances[dependent.Name]
		keepsRunning := func(d *service) bool { return d.wasRunning() && !d.isReplaced && !d.plans(plan.Restart) }
		if len(instances) == 0 || slices.ContainsFunc(instances, keepsRunning) {
			stale = append(stale, dependent.Name)
		}
	}
	if len(stale) > 0 && !s.hasVirtualIP(ctx) {
		s.say("warning: %s may keep the old container's address, as nginx does; connect through a heddle service's virtual IP, or set `restart: true` in depends_on",
			overlay.Several(stale))
	}
}

func (s *service) hasVirtualIP(ctx context.Context) bool {
	if s.host.stack != nil && s.host.stack.Services[s.Name].AllowsVIP && !s.wanted().OwnsData() {
		return true
	}
	view, _ := s.host.heddle.Copy(ctx)
	_, services := backendsOf(view, s.owns)
	return slices.ContainsFunc(services, func(row overlay.ServiceRow) bool { return len(row.VIPs) > 0 })
}

// warnAboutWayBack names what a container would lack if it had to be created again.
func (s *service) warnAboutWayBack() {
	for _, c := range s.before {
		if !s.plans(plan.Recreate) || !c.isServer() {
			continue
		}
		if c.isDeadEnd {
			s.say("warning: %s cannot be restored if the update fails, because Docker no longer has its image; build with --build", c.Name)
		}
		for _, m := range c.mounts {
			if m.Type != "bind" {
				continue
			}
			if exists, err := s.host.conn.Exists(m.Source); err == nil && !exists {
				s.say("warning: %s cannot be restored if the update fails, because it mounts %s, which no longer exists; restore that path", c.Name, m.Source)
			}
		}
	}
}

func (h *host) checkActive() error {
	if h.availability == "" || h.availability == overlay.Active {
		return nil
	}
	return fmt.Errorf("cannot start containers, because the node has availability %s; run `heddle node activate %s`, or omit this host",
		h.availability, h.status.Name)
}

func (s *service) checkSidecars() error {
	for _, sidecar := range s.Sidecars() {
		if s.isReplaced && !slices.Contains(s.host.project.Selected, sidecar) {
			return fmt.Errorf("cannot replace it without %s, which runs in its namespace; name both services", sidecar.Name)
		}
	}
	return nil
}

// checkNetworks covers the service's dependencies too, because Compose updates their networks even with --no-deps.
func (s *service) checkNetworks(ctx context.Context) error {
	for _, key := range slices.Sorted(maps.Keys(s.NetworksWithDependencies())) {
		if s.host.isDerived(key) { // package review compares it
			continue
		}
		wanted := s.host.project.Networks[key]
		actual, err := s.host.docker.network(ctx, wanted.Name)
		if isNotFound(err) && wanted.External {
			actual, err = s.host.awaitNetwork(ctx, wanted.Name)
		}
		s.host.lacksNetwork = s.host.lacksNetwork || isNotFound(err)
		hash := actual.Labels[composelabel.ConfigHash]
		switch {
		case isNotFound(err) && wanted.External:
			return fmt.Errorf("network %[1]s not found in Docker; create it with `heddle network create %[1]s`, or see `heddle status`", wanted.Name)
		case ignoreNotFound(err) != nil:
			return err
		case !wanted.External && hash != "" && hash != wanted.Hash:
			return fmt.Errorf("cannot change network %s, because Compose would stop its containers; undo that change, or give the network a new name", wanted.Name)
		}
	}
	return nil
}

// awaitNetwork gives a network that heddle has just created the time to reach Docker.
func (h *host) awaitNetwork(ctx context.Context, name string) (dockerNetwork, error) {
	const patience = 15 * time.Second
	if network, err := h.docker.network(ctx, name); !isNotFound(err) {
		return network, err
	}
	_, err := h.heddle.Network(ctx, name)
	isExpected := err == nil

	for began := time.Now(); ; {
		network, err := h.docker.network(ctx, name)
		if !isNotFound(err) || !isExpected || time.Since(began) > patience {
			return network, err
		}
		if err := pause(ctx); err != nil {
			return network, err
		}
	}
}

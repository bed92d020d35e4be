package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/heddle-net/heddle/internal/rollout/compose"
	"github.com/heddle-net/heddle/internal/rollout/plan"
	"github.com/heddle-net/heddle/overlay"
)

// preflight fetches the images, and returns every reason to leave the host's containers alone.
func (h *host) preflight(ctx context.Context) error {
	// A service may use the image that another one builds.
	for _, hasBuild := range []bool{true, false} {
		for _, s := range h.services {
			if (s.Build != nil) != hasBuild || s.Replicas() == 0 {
				continue
			}
			if err := s.fetchImage(ctx); err != nil {
				return s.wrap(err)
			}
		}
	}

	var problems []error
	isReplaced := map[string]bool{}
	for _, s := range h.services {
		problems = append(problems, s.wrap(s.preflight(ctx, isReplaced)))
	}
	return errors.Join(problems...)
}

// fetchImage pulls or builds the image if `compose up` would.
func (s *service) fetchImage(ctx context.Context) error {
	image, err := s.host.docker.image(ctx, s.Image)
	if err != nil {
		return err
	}
	isMissing := image.ID == ""
	policy := cmp.Or(s.host.Pull, s.PullPolicy, "missing")
	mayPull := s.HasImageName && policy != "never" && policy != "build"
	wantsLatest := policy != "missing" && policy != "if_not_present"

	fetch := func(command string, flags ...string) error {
		if s.host.DryRun {
			s.say("would %s %s", command, s.Image)
			return nil
		}
		s.say("%s %s", command, s.Image)
		return s.host.compose(ctx, slices.Concat([]string{command}, flags, []string{"--", s.Name})...)
	}

	if s.Build != nil && (s.host.Build || policy == "build") {
		return fetch("build")
	}
	if mayPull && (isMissing || wantsLatest) {
		if err := fetch("pull", "--policy=always"); err == nil || s.Build == nil {
			return err
		}
	}
	switch {
	case !isMissing:
		return nil
	case s.Build != nil:
		return fetch("build")
	}
	return fmt.Errorf("image %s not found, and the pull policy is %s; load it on this host, or add --pull missing", s.Image, policy)
}

// preflight checks the service's plan, and notes in isReplaced whether it replaces containers.
func (s *service) preflight(ctx context.Context, isReplaced map[string]bool) error {
	if err := s.resolve(ctx, isReplaced); err != nil {
		return err
	}
	containers, err := s.observe(ctx)
	if err != nil {
		return err
	}
	steps, err := plan.Steps(s.wanted(), planned(containers))
	if err = cmp.Or(err, s.checkNetworks(ctx)); err != nil {
		return err
	}

	s.wasCurrent = len(steps) == 0
	isReplaced[s.Name] = slices.ContainsFunc(containers, func(c container) bool { return c.Change != "" })
	if slices.ContainsFunc(steps, func(s plan.Step) bool { return s.Action == plan.Start || s.Action == plan.Recreate }) {
		if err := cmp.Or(s.host.checkActive(), s.checkHostPaths(), s.checkSidecars(isReplaced[s.Name])); err != nil {
			return err
		}
	}
	isRunning := slices.ContainsFunc(containers, func(c container) bool { return c.State == plan.Running })
	if len(steps) > 0 && s.Replicas() > 0 && !isRunning {
		if err := s.checkTwins(ctx); err != nil {
			return err
		}
	}
	if slices.ContainsFunc(containers, func(c container) bool { return c.Change != "" && c.Ready && c.heddle == nil }) {
		s.say("warning: it is in no heddle network, so it receives connections until its stop signal")
	}

	if s.host.DryRun {
		for _, step := range steps {
			s.say("would %s", describe(step, containers))
		}
		if len(steps) == 0 {
			s.say("unchanged")
		}
	}
	return nil
}

func (h *host) checkActive() error {
	if h.availability == "" || h.availability == overlay.Active {
		return nil
	}
	return fmt.Errorf("cannot start containers, because the node has availability %s; run `heddle node activate %s`, or omit this host",
		h.availability, h.status.Name)
}

func (s *service) checkSidecars(isReplaced bool) error {
	for _, sidecar := range s.Sidecars() {
		if isReplaced && !slices.Contains(s.host.project.Selected, sidecar) {
			return fmt.Errorf("cannot replace it without %s, which runs in its namespace; name both services", sidecar.Name)
		}
	}
	return nil
}

// checkNetworks covers the service's dependencies too, because Compose updates their networks even with --no-deps.
func (s *service) checkNetworks(ctx context.Context) error {
	for _, key := range slices.Sorted(maps.Keys(s.NetworksWithDependencies())) {
		wanted := s.host.project.Networks[key]
		actual, err := s.host.docker.network(ctx, wanted.Name)
		if isNotFound(err) && wanted.External {
			actual, err = s.host.awaitNetwork(ctx, wanted.Name)
		}
		hash := actual.Labels[labelHash]
		switch {
		case isNotFound(err) && wanted.External:
			return fmt.Errorf("network %[1]s not found in Docker; create it with `heddle network create %[1]s`, or see `heddle status`", wanted.Name)
		case ignoreNotFound(err) != nil:
			return err
		case !wanted.External && hash != "" && hash != wanted.Hash:
			return fmt.Errorf("cannot change network %s, because Compose would stop its containers; undo that change, or run `docker compose up -d`", wanted.Name)
		}
	}
	return nil
}

// awaitNetwork gives a network that heddle has just created the time to reach Docker.
func (h *host) awaitNetwork(ctx context.Context, name string) (dockerNetwork, error) {
	const patience = 15 * time.Second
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

// checkHostPaths refuses to mount files that only this machine has. Docker would create empty directories.
func (s *service) checkHostPaths() error {
	if s.host.address.SSH == "" {
		return nil
	}
	for _, path := range s.HostPaths() {
		isOnHost, err := s.host.conn.Exists(path)
		if err != nil {
			return err
		}
		_, statErr := os.Stat(path)
		relative, _ := filepath.Rel(s.host.ProjectDir, path)
		isInProject := filepath.IsLocal(relative)
		isConfig := slices.ContainsFunc(s.Files(), func(f compose.File) bool { return f.HostPath == path })

		if !isOnHost && (statErr == nil || isInProject || isConfig) {
			return fmt.Errorf("cannot mount %s, which does not exist on this host; create it there, or use a volume, a config with `content` or a secret with `environment`", path)
		}
		if isInProject {
			s.say("warning: it mounts the host's %s, not this machine's", path)
		}
	}
	return nil
}

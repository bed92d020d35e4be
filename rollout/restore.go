package rollout

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"

	"github.com/heddle-net/heddle/rollout/plan"
)

// This file creates containers again from their placeholders.

func (s *service) restore(ctx context.Context, placeholders []plan.Container) (err error) {
	s.rejectImage(ctx)
	for _, p := range placeholders {
		err = cmp.Or(err, s.restoreFrom(ctx, p))
	}
	return err
}

// restoreFrom creates a placeholder's original again unless it still exists, and starts it if it was running.
func (s *service) restoreFrom(ctx context.Context, p plan.Container) error {
	// Docker continues a stop that a killed rollout has begun, and would stop the container after its start.
	id := p.Placeholder.Original
	_, err := s.host.docker.inspect(ctx, id)
	if err == nil && s.wasMidway {
		err = s.stop(ctx, plan.Container{ID: id})
	}
	isGone := isNotFound(err)
	if isGone {
		id, err = s.createOriginal(ctx, p.ID)
	}
	if err != nil || !p.Placeholder.WasRunning {
		return err
	}

	if s.needsDrainedStart(s.records[p.ID].Definition) {
		_ = s.host.drains.lease(ctx, id) // a few refused connections are better than no container
	}
	err = s.host.docker.start(ctx, id)
	if err == nil && isGone {
		s.runHooks(ctx, plan.Container{ID: id, Name: s.records[p.ID].Name}, "post_start", s.PostStart)
	}
	return err
}

// needsDrainedStart reports whether a restored container would get connections that another can serve.
func (s *service) needsDrainedStart(d definition) bool {
	test := field[struct{ Test []string }](d.Config, "Healthcheck").Test
	return s.hadSpare && (len(test) == 0 || test[0] == "NONE")
}

func (s *service) createOriginal(ctx context.Context, placeholderID string) (string, error) {
	d, r := &s.host.docker, s.records[placeholderID]
	placeholder, err := d.inspect(ctx, placeholderID)
	if err != nil {
		return "", err
	}
	image, err := s.imageOf(ctx, placeholder)
	if err != nil {
		return "", err
	}
	name := field[string](r.Definition.Config, "Image")
	if tagged, _ := d.image(ctx, name); tagged.ID == image {
		image = name
	}

	owners := map[string]string{}
	for key, parent := range r.Parents {
		containers, err := s.list(ctx, parent)
		if containers = slices.DeleteFunc(containers, dockerContainer.isPlaceholder); len(containers) == 0 {
			return "", cmp.Or(err, fmt.Errorf("it runs in a namespace of %s, which has no container", parent))
		}
		owners[key] = containers[0].ID
	}

	id, err := d.createContainer(ctx, r.Name, r.Definition.request(cmp.Or(image, placeholder.Image), owners))
	if err != nil {
		return "", err
	}
	s.changes[id] = cmp.Or(s.changes[r.Original], "new settings")
	if len(r.Files) > 0 {
		_, err = d.do(ctx, http.MethodPut, archivePath(id, "/"), r.Files)
	}
	return id, err
}

// repair brings back a service that this rollout skips, if an interrupted rollout has left it down, or if
// the container whose namespace it shared is gone.
func (s *service) repair(ctx context.Context) error {
	if !s.wasMidway && len(s.Parents()) == 0 {
		return nil
	}
	now, err := s.observe(ctx)
	if err != nil {
		return err
	}
	placeholders, containers := plan.Separate(planned(now))
	isStranded, err := s.isStranded(ctx, containers)
	isMidway := plan.IsMidway(planned(now))
	isDown := isMidway && !slices.ContainsFunc(now, func(c container) bool { return c.State == plan.Running || c.Proven })
	if err != nil || !isStranded && !isDown {
		return err
	}

	if err := s.awaitHooks(ctx); err != nil {
		return err
	}
	if !isMidway {
		if err := s.remove(ctx, placeholders); err != nil {
			return err
		}
		if err := s.createPlaceholders(ctx, containers); err != nil {
			return err
		}
	}
	return s.newUpdate().goBack(ctx, containers)
}

func (s *service) isStranded(ctx context.Context, containers []plan.Container) (bool, error) {
	for _, c := range containers {
		d, err := s.host.docker.definitionOf(ctx, c.ID)
		if err != nil {
			return false, err
		}
		for _, owner := range d.sharedNamespaces() {
			if _, err := s.host.docker.inspect(ctx, owner); err != nil {
				return isNotFound(err), ignoreNotFound(err)
			}
		}
	}
	return false, nil
}

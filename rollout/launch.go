package rollout

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"sync"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/rollout/hostconn"
	"github.com/heddle-net/heddle/rollout/plan"
)

// This file has Compose create and start a service's containers.

// launch is one `compose up` for a service.
type launch struct {
	flags         []string
	scale         int
	hidden        []string // the IDs of the containers that Compose must not see
	anotherServes bool
	replaced      []plan.Container // removed once Docker has accepted the definition of their successors
}

func (s *service) start(ctx context.Context, total int, oneServes bool) error {
	if err := s.host.project.CheckUnchanged(ctx); err != nil {
		return err
	}
	l := launch{flags: []string{"--no-recreate"}, scale: total}
	l.anotherServes = oneServes || !s.hasCheck() && s.mayRunElsewhere(ctx)
	if len(s.PreStart) == 0 {
		return s.up(ctx, l)
	}

	// Compose runs pre_start only if it sees no running container, but needs to see them to number the new ones.
	if err := s.up(ctx, launch{flags: []string{"--no-recreate", "--no-start"}, scale: total}); err != nil {
		return err
	}
	containers, err := s.list(ctx, s.Name)
	if err != nil {
		return err
	}
	for _, c := range containers {
		if s.changes[c.ID] != "" {
			l.hidden, l.scale = append(l.hidden, c.ID), l.scale-1
		}
	}
	return s.up(ctx, l)
}

// recreate removes the containers just before their successors exist, so that nothing can start both. Compose
// takes the numbers and the anonymous volumes from the placeholders.
func (s *service) recreate(ctx context.Context, containers []plan.Container) error {
	if slices.ContainsFunc(containers, func(c plan.Container) bool { return c.State == plan.Running }) {
		s.hadSpare = s.hasSpare(ctx)
	} else {
		s.hadSpare = !s.hasCheck() && s.mayRunElsewhere(ctx)
	}

	l := launch{flags: []string{"--force-recreate"}, scale: s.Replicas(), anotherServes: s.hadSpare, replaced: containers}
	for _, c := range containers {
		l.hidden = append(l.hidden, c.ID)
	}
	return s.up(ctx, l)
}

// makeRoom removes containers, unless Docker would refuse to create their successor.
func (s *service) makeRoom(ctx context.Context, replaced []plan.Container, name string, request map[string]json.RawMessage) error {
	// A trial that a killed rollout leaves behind makes the set of placeholders partial. That is only right while
	// all originals exist.
	if !s.wasMidway && slices.ContainsFunc(replaced, func(c plan.Container) bool { return c.State == plan.Running }) {
		if holder, err := s.host.docker.inspect(ctx, url.PathEscape(name)); err == nil && holder.Name == name && !has(replaced, holder.ID) {
			return fmt.Errorf("another container has the name %s; remove it, or choose another container_name", name)
		}
		if err := s.tryCreation(ctx, request); err != nil {
			return err
		}
	}
	return s.remove(ctx, replaced)
}

// tryCreation creates and removes a container that has the settings of a request, but is an unfinished placeholder.
func (s *service) tryCreation(ctx context.Context, request map[string]json.RawMessage) error {
	trial, labels := editable(request), placeholderLabels(request)
	addToNumber(labels, placeholderOffset) // the original's placeholder has the first offset
	trial["Labels"], trial["Entrypoint"] = labels, []string{placeholderCommand}

	id, err := s.host.docker.createContainer(ctx, "", trial)
	if err == nil {
		_, err = s.host.docker.do(ctx, http.MethodDelete, "/containers/"+id+"?v=1", nil) // only its own anonymous volumes
	}
	return err
}

// up runs `compose up` for only this service, with the image that was checked.
func (s *service) up(ctx context.Context, l launch) error {
	networksExist := func() {}
	if s.host.lacksNetwork {
		s.host.composing.Lock()
		networksExist = sync.OnceFunc(s.host.composing.Unlock)
		defer networksExist()
	}

	files := fileVolume{service: s}
	defer files.release(context.WithoutCancel(ctx))

	var makingRoom sync.Once
	var roomErr error
	filter := hostconn.Filter{
		Hidden:   slices.Concat(l.hidden, s.host.formerNetworks),
		Disguise: showOriginalNumber,
		Labels:   map[string]string{composelabel.DependsOn: s.DependsOnLabel()}, // --no-deps empties it
		Protects: s.protects,
		BeforeCreate: func(ctx context.Context, name string, request map[string]json.RawMessage) error {
			if err := files.attach(ctx, request); err != nil || isHook(request) {
				return err
			}
			makingRoom.Do(func() { roomErr = s.makeRoom(ctx, l.replaced, name, request) })
			return roomErr
		},
		BeforeStart: func(ctx context.Context, id string) error {
			networksExist()
			return s.beforeStart(ctx, id, l.anotherServes)
		},
	}
	up := []string{"up", "--detach", "--no-deps", "--no-build", "--pull=never", fmt.Sprintf("--scale=%s=%d", s.Name, l.scale)}
	err := s.host.conn.WithFilter(filter, func(address string) error {
		return s.host.runCompose(ctx, address, slices.Concat(up, l.flags, []string{"--", s.Name})...)
	})

	if err != nil && len(s.PreStart) > 0 { // the undo must not start the old version beside a migration
		_ = s.awaitHooks(context.WithoutCancel(ctx))
	}
	return err
}

func isHook(request settings) bool {
	return field[map[string]string](request, "Labels")[composelabel.Hook] != ""
}

// protects covers a running pre_start hook too, which Compose kills when it is interrupted.
func (s *service) protects(ctx context.Context, id string) (bool, error) {
	c, err := s.host.docker.inspect(ctx, id)
	isRunningHook := c.Config.Labels[composelabel.Hook] != "" && c.State.Status == plan.Running
	return c.isPlaceholder() || isRunningHook, ignoreNotFound(err)
}

// beforeStart drains a container if nothing else would keep connections from it until it is ready. A hook's
// container has the service's aliases and driver options, but never serves.
func (s *service) beforeStart(ctx context.Context, id string, anotherServes bool) error {
	c, err := s.host.docker.inspect(ctx, id)
	switch {
	case err != nil || !s.host.mayUseHeddle(ctx, c):
		return err
	case c.Config.Labels[composelabel.Hook] != "":
		return s.host.heddle.DrainAtStart(ctx, c.ID)
	case anotherServes && !s.hasCheck():
		return s.host.drains.lease(ctx, c.ID)
	}
	return nil
}

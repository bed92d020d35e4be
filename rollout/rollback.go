package rollout

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/rollout/compose"
)

// Rollback is like Run, but deploys the images from before the last update, and nothing else.
func Rollback(ctx context.Context, options Options) ([]Replica, error) {
	options.Pull = "never"
	r, err := newRollout(ctx, options)
	if err == nil {
		defer r.close()
		r.isRollback = true
		r.printScope()
		err = r.prepareRollback(ctx)
	}
	if err != nil || ctx.Err() != nil {
		return nil, refusedWith(ctx, err)
	}
	if r.DryRun {
		return nil, nil
	}

	r.isDeploying.Store(true)
	if err := r.restoreTags(ctx); err != nil {
		return nil, refusedWith(ctx, fmt.Errorf("%w; run the command again to finish", err))
	}
	if err := r.deploy(ctx); err != nil {
		return r.survey(context.WithoutCancel(ctx)), err
	}
	return nil, nil
}

func (r *rollout) prepareRollback(ctx context.Context) error {
	for _, s := range r.project.Selected {
		if s.Wanted(nil).IsJob && slices.Contains(r.Services, s.Name) {
			return fmt.Errorf("cannot roll back %s, which is a job; omit it", s.Name)
		}
	}
	if err := r.connectAndLock(ctx, r.targets()); err != nil {
		return err
	}
	if err := r.prepareStack(ctx); err != nil {
		return err
	}

	r.endedAt = time.Now().UnixMilli()
	var all []imageHistory
	for _, h := range r.hosts {
		histories, err := h.imageHistories(ctx)
		if err != nil {
			return h.wrap(err)
		}
		all = append(all, histories...)
	}
	chosen, err := chooseRollback(all, len(r.Services) > 0)
	if err != nil {
		return err
	}
	r.selectReverted(chosen)
	return r.preflight(ctx)
}

func (h *host) imageHistories(ctx context.Context) (all []imageHistory, err error) {
	marks, err := h.marks(ctx)
	if err != nil {
		return nil, err
	}
	for _, s := range h.services {
		if s.wanted().IsJob || s.Replicas() == 0 {
			continue
		}
		current, currentErr := h.docker.image(ctx, s.Image)
		kept, keptErr := h.docker.image(ctx, s.keptTag())
		held, heldErr := h.docker.image(ctx, s.previousTag())
		containers, listErr := s.list(ctx, s.Name)
		if err := cmp.Or(currentErr, keptErr, heldErr, listErr); err != nil {
			return nil, err
		}

		history := imageHistory{instance: s, service: s.Name, host: h.name(), name: s.Image, isBuilt: s.Build != nil, current: current, previous: kept}
		if held.ID != "" && held.ID != current.ID { // the last update was interrupted
			history.previous, history.mark = held, mark{time: h.endedAt, imageID: current.ID}
		} else if i := slices.IndexFunc(marks, func(m mark) bool { return m.key == s.markKey() }); i >= 0 {
			history.mark = marks[i]
		}
		if len(h.Services) > 0 && history.previous.ID == "" && history.mark.time == 0 && s.followsSelected() {
			continue // it is named because it must restart with another
		}
		for _, c := range containers {
			if created := time.Now().Add(-h.docker.since(c.Created)); created.After(history.created) {
				history.created = created
			}
		}
		all = append(all, history)
	}
	return all, nil
}

// selectReverted narrows the rollout to the chosen services, and those that must restart with them.
func (r *rollout) selectReverted(chosen []imageHistory) {
	r.reverted = map[*service]imageHistory{}
	for _, selected := range r.project.Selected {
		for _, h := range r.hosts {
			s := h.service(selected.Name)
			if s == nil {
				continue
			}
			i := slices.IndexFunc(chosen, func(c imageHistory) bool { return c.instance == s })
			if i >= 0 {
				r.reverted[s] = chosen[i]
				s.announceRollback(chosen[i])
			}
			if i >= 0 || !s.wanted().IsJob && s.followsSelected() {
				r.instances[s.Name] = append(r.instances[s.Name], s)
			} else {
				h.services = slices.DeleteFunc(h.services, func(other *service) bool { return other == s })
			}
		}
	}
	r.project.Selected = slices.DeleteFunc(r.project.Selected, func(s *compose.Service) bool { return r.instances[s.Name] == nil })
	for _, s := range r.project.Services {
		s.Rerun = new(false) // skipping a job is no risk here
	}
}

// followsSelected reports whether the replacement of another selected service replaces or restarts this one.
func (s *service) followsSelected() bool {
	return len(s.restartCauses()) > 0 || slices.ContainsFunc(s.Parents(), func(p *compose.Service) bool { return s.host.service(p.Name) != nil })
}

func (s *service) announceRollback(history imageHistory) {
	s.host.Note(fmt.Sprintf("plan: %s on %s: roll back %s to %s", s.Name, s.host.name(), s.Image, shortID(history.previous.ID)))
	if s.image = history.previous; s.wanted().OwnsData() && history.current.ID != history.previous.ID {
		s.host.risks = append(s.host.risks, risk{subject: s.host.name() + ": " + s.Name, text: fmt.Sprintf(
			"the previous image gets %s as the newer one left it; restore a backup if that has changed its format", describeStorage(s.wanted()))})
	}
}

// markRollback plans with the previous image, whose tag moves only after all checks. It refuses any other change.
func (s *service) markRollback(ctx context.Context, containers []dockerContainer) error {
	history, isReverted := s.host.reverted[s]
	isUntouched := !slices.ContainsFunc(s.host.found, func(c listedContainer) bool {
		return c.Labels[labelService] == s.Name && (c.Labels[labelHash] == placeholderHash || isReverted && c.ImageID == history.previous.ID)
	})
	difference := ""
	if isUntouched && len(containers) != s.Replicas() {
		difference = "the number of replicas"
	}

	for _, c := range containers {
		change := s.changes[c.ID]
		// After an interruption, Compose reports a change whatever the settings are.
		if isReverted && c.Image != s.image.ID || change != "" && s.followsRevertedParent() {
			var err error
			if change, err = s.changeBesideImage(ctx, c); err != nil {
				return err
			}
		}
		switch {
		case isReverted && c.Image == history.previous.ID && c.Image != s.image.ID: // the update never reached it
			s.changes[c.ID] = ""
		case change != "":
			difference = change
		case isReverted && c.Image != history.previous.ID:
			s.changes[c.ID] = "rollback"
		}
	}
	if isReverted {
		s.image = history.previous
	}

	if difference != "" {
		return fmt.Errorf("%s: cannot roll back, because the file differs from its containers (%s); use the file that deployed them, or run the rollout with the earlier file", s.Name, difference)
	}
	return nil
}

// followsRevertedParent reports whether an interrupted update or rollback may have replaced a container whose namespace the
// service shares, which Compose counts as a setting.
func (s *service) followsRevertedParent() bool {
	return slices.ContainsFunc(s.Parents(), func(p *compose.Service) bool {
		history, isReverted := s.host.reverted[s.host.service(p.Name)]
		return isReverted && (history.current.ID == history.previous.ID || history.mark.time == s.host.endedAt)
	})
}

// changeBesideImage compares the settings without Compose, and returns those that differ, or "".
func (s *service) changeBesideImage(ctx context.Context, c dockerContainer) (string, error) {
	actual, err := s.host.docker.definitionOf(ctx, c.ID)
	if err != nil {
		return "", err
	}
	var image struct{ Config settings }
	_ = s.host.docker.get(ctx, "/images/"+c.Image+"/json", &image) // it may be gone
	if keys := slices.Concat(differingKeys(s.Settings, actual, image.Config), s.differingAttachments(actual)); len(keys) > 0 {
		return strings.Join(keys, ", "), nil
	}
	return s.changedFile(ctx, c)
}

// restoreTags first marks the images on all hosts, so that a second run chooses the same ones. The mark also keeps the
// containerd store from dropping an image that loses its name.
func (r *rollout) restoreTags(ctx context.Context) error {
	for s, history := range r.reverted {
		d, m := &s.host.docker, mark{key: s.markKey(), time: history.mark.time}
		err := d.tag(ctx, history.previous.ID, s.keptTag())
		if err == nil && history.updated() != "" {
			err = d.tag(ctx, history.updated(), m.tag(r.project.Name))
		}
		if err != nil {
			return s.wrap(fmt.Errorf("failed to tag the images of %s: %w", s.Image, err))
		}
		d.removeUnusedImage(ctx, s.previousTag())
	}
	for s, history := range r.reverted {
		if err := s.host.docker.tag(ctx, history.previous.ID, s.Image); err != nil {
			return s.wrap(fmt.Errorf("failed to tag the previous image as %s: %w", s.Image, err))
		}
	}
	return nil
}

package rollout

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/composelabel"
)

// This file fetches images, and keeps the previous ones under a second tag in the meantime.

func (h *host) fetchImages(ctx context.Context) error {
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
	for _, s := range h.services {
		if err := s.fetchOtherImages(ctx); err != nil {
			return s.wrap(err)
		}
	}
	return nil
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
			s.mayGetImage = true
			return nil
		}
		if err := s.holdImage(ctx, image); err != nil {
			return fmt.Errorf("failed to tag the current image %s for rollback: %w", s.Image, err)
		}
		s.say("%s %s", command, s.Image)
		s.host.fetched[s.Image] = command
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

// fetchOtherImages pulls the missing images of hooks and volumes. `compose pull` would update the service's
// own image too.
func (s *service) fetchOtherImages(ctx context.Context) error {
	for _, name := range s.OtherImages() {
		image, err := s.host.docker.image(ctx, name)
		switch {
		case err != nil || image.ID != "" || s.Replicas() == 0:
		case cmp.Or(s.host.Pull, s.PullPolicy) == "never":
			err = fmt.Errorf("image %s not found, and the pull policy is never; load it on this host, or add --pull missing", name)
		case s.host.DryRun:
			s.say("would pull %s", name)
		default:
			s.say("pull %s", name)
			err = s.host.conn.WithDockerHost(func(address string) error { return s.host.Compose.At(address).PullImage(ctx, name) })
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// previousTag names what the service's image name stood for before a pull or a build.
func (s *service) previousTag() string {
	return fmt.Sprintf("heddle-previous:%.100s-%.6x", s.host.project.Name, sha256.Sum256([]byte(s.Image)))
}

// holdImage tags the current image, unless it is what an interrupted rollout has fetched.
func (s *service) holdImage(ctx context.Context, current dockerImage) error {
	h := s.host
	if current.ID == "" || h.fetched[s.Image] != "" {
		return nil
	}
	held, err := h.docker.image(ctx, s.previousTag())
	if err != nil || isStillPrevious(held.ID, current.ID, h.found) {
		return err
	}
	return h.docker.tag(ctx, current.ID, s.previousTag())
}

// isStillPrevious reports whether a service has the held image, and none has moved on to the current one.
func isStillPrevious(held, current string, containers []listedContainer) bool {
	hasHeld := map[string]bool{}
	for _, c := range containers {
		if c.ImageID == held {
			hasHeld[c.Labels[composelabel.Service]] = true
		}
	}
	hasMovedOn := func(c listedContainer) bool {
		return c.isRunning() && c.ImageID == current && !hasHeld[c.Labels[composelabel.Service]]
	}
	return len(hasHeld) > 0 && !slices.ContainsFunc(containers, hasMovedOn)
}

// rejectImage keeps other services from starting on the image, and returns its name to the previous one
// unless a service is starting on it already.
func (s *service) rejectImage(ctx context.Context) {
	h := s.host
	h.mu.Lock()
	h.rejected[s.ImageKey()] = h.rejected[s.ImageKey()] || s.isUpdating
	isNeeded := slices.ContainsFunc(h.services, func(other *service) bool { return other != s && other.isUpdating && other.Image == s.Image })
	h.mu.Unlock()

	if s.isUpdating && !isNeeded {
		s.revertTag(ctx)
	}
}

// revertTag undoes a pull or a build unless a container runs its result. The previous file would otherwise
// deploy the rejected image. A tag that the user has moved stays.
func (s *service) revertTag(ctx context.Context) {
	h := s.host
	held, _ := h.docker.image(ctx, s.previousTag())
	current, _ := h.docker.image(ctx, s.Image)
	wasMoved := held.ID != "" && held.ID != current.ID && (h.fetched[s.Image] != "" || s.wasMidway)
	if !wasMoved {
		return
	}

	containers, err := h.docker.list(ctx)
	if slices.ContainsFunc(containers, func(c listedContainer) bool { return c.isRunning() && c.ImageID == current.ID }) {
		return
	}
	if err == nil {
		s.say("undo: tag the previous image as %s again; the rejected one is %s", s.Image, shortID(current.ID))
		err = h.docker.tag(ctx, held.ID, s.Image)
	}
	if err != nil {
		s.say("warning: failed to restore the tag: %v; run `docker tag %s %s`", err, shortID(held.ID), s.Image)
	}
}

// releaseImages ends the use of the second tags. After a failure, it first restores the tags that were moved.
func (h *host) releaseImages(ctx context.Context) {
	for _, s := range h.services {
		if !h.hasSucceeded {
			s.revertTag(ctx)
		}
	}
	for _, s := range h.services {
		if err := s.keepPreviousImage(ctx); err != nil {
			s.say("warning: failed to tag the previous image, which stays %s: %v", s.previousTag(), err)
			continue
		}
		h.docker.removeUnusedImage(ctx, s.previousTag())
	}
}

// keepPreviousImage gives a lasting tag to an image that has lost its own, in place of the one before it.
func (s *service) keepPreviousImage(ctx context.Context) error {
	d, tag := &s.host.docker, strings.Replace(s.previousTag(), "heddle-previous:", "heddle-kept:", 1)
	held, _ := d.image(ctx, s.previousTag())
	if held.ID == "" {
		return nil
	}
	current, err := d.image(ctx, s.Image)
	if err != nil || held.ID == current.ID {
		return err
	}

	older, _ := d.image(ctx, tag)
	if err := d.tag(ctx, held.ID, tag); err != nil {
		return err
	}
	if older.ID != held.ID && len(older.RepoTags) == 1 {
		d.removeUnusedImage(ctx, older.ID)
	}
	s.say("%s is now %s; the previous image, %s, is kept as %s", s.Image, shortID(current.ID), shortID(held.ID), tag)
	return nil
}

func shortID(id string) string { return fmt.Sprintf("%.12s", strings.TrimPrefix(id, "sha256:")) }

// equals compares the content, because an image's ID depends on the host's image store and architecture.
func (i dockerImage) equals(other dockerImage) bool {
	sharesDigest := slices.ContainsFunc(i.RepoDigests, func(d string) bool { return slices.Contains(other.RepoDigests, d) })
	return sharesDigest || slices.Equal(i.RootFS.Layers, other.RootFS.Layers) && fmt.Sprint(i.Config) == fmt.Sprint(other.Config)
}

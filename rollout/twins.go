package rollout

import (
	"context"
	"fmt"
	"strings"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/rollout/plan"
)

// checkTwins refuses to start a service beside its predecessor on the same data. That is what a database
// becomes when its service or its project is renamed, and the planner does not see it.
func (s *service) checkTwins(ctx context.Context) error {
	storage := s.Storage()
	if len(storage) == 0 || s.wanted().Order == plan.StartFirst {
		return nil
	}
	var running []listedContainer
	if err := s.host.docker.get(ctx, "/containers/json", &running); err != nil {
		return err
	}

	project := s.host.project
	for _, listed := range running {
		isInProject := listed.Labels[composelabel.Project] == project.Name
		shared, isSamePlace := listed.writesTo(storage)
		if shared == "" || isInProject && project.Services[listed.Labels[composelabel.Service]] != nil {
			continue
		}

		c, err := s.host.docker.inspect(ctx, listed.ID)
		if ignoreNotFound(err) != nil {
			return err
		}
		if err == nil && isSamePlace && (c.Image == s.image.ID || repositoryOf(c.Config.Image) == repositoryOf(s.Image)) {
			return fmt.Errorf(
				"cannot safely start it, because container %s runs the same image on %s; stop that container, or set deploy.update_config.order to start-first if both may write there",
				c.Name, shared)
		}
		if err == nil && isInProject && len(s.before) == 0 && !project.Defines(ctx, listed.Labels[composelabel.Service]) {
			return fmt.Errorf(
				"cannot safely start it, because container %s of a renamed or deleted service writes to %s; stop that container, or set deploy.update_config.order to start-first if both may write there",
				c.Name, shared)
		}
	}
	return nil
}

// writesTo returns a volume or host path of storage that the container writes to, or "".
func (c listedContainer) writesTo(storage map[string]string) (shared string, isSamePlace bool) {
	for _, m := range c.Mounts {
		for target, source := range storage {
			if m.RW && m.origin() == source && !isSamePlace {
				shared, isSamePlace = source, m.Destination == target
			}
		}
	}
	return shared, isSamePlace
}

// repositoryOf returns the last part of an image's name, without its tag and digest.
func repositoryOf(image string) string {
	image, _, _ = strings.Cut(image[strings.LastIndex(image, "/")+1:], "@")
	image, _, _ = strings.Cut(image, ":")
	return image
}

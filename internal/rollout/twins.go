package rollout

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/heddle-net/heddle/internal/rollout/plan"
)

// listedContainer is an entry of Docker's list of containers.
type listedContainer struct {
	ID     string
	Labels map[string]string
	Mounts []struct {
		Name, Source, Destination string
		RW                        bool
	}
}

// checkTwins refuses to start a service beside the same program on the same data. That is what a database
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
		isInFile := listed.Labels[labelProject] == project.Name && project.Services[listed.Labels[labelService]] != nil
		shared := listed.writesTo(storage)
		if isInFile || shared == "" {
			continue
		}

		c, err := s.host.docker.inspect(ctx, listed.ID)
		if ignoreNotFound(err) != nil {
			return err
		}
		if err == nil && (c.Image == s.image.ID || repositoryOf(c.Config.Image) == repositoryOf(s.Image)) {
			return fmt.Errorf(
				"cannot safely start it, because container %s runs the same image on %s; stop that container, or set deploy.update_config.order to start-first if both may write there",
				c.Name, shared)
		}
	}
	return nil
}

// writesTo returns a volume or host path of storage that the container mounts at the same place, or "".
func (c listedContainer) writesTo(storage map[string]string) string {
	for _, m := range c.Mounts {
		if source := cmp.Or(m.Name, m.Source); m.RW && source != "" && storage[m.Destination] == source {
			return source
		}
	}
	return ""
}

// repositoryOf returns the last part of an image's name, without its tag and digest.
func repositoryOf(image string) string {
	image, _, _ = strings.Cut(image[strings.LastIndex(image, "/")+1:], "@")
	image, _, _ = strings.Cut(image, ":")
	return image
}

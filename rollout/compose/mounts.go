package compose

import (
	"path"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// This file describes and edits the bind mounts that a rollout sends.

// SentSource stands for the source of every sent bind mount, so that Compose's hash is the same in every checkout.
const SentSource = "/sent-by-heddle-rollout"

// SentFix returns the edit that makes the bind mounts at some targets read-only, and gives them SentSource. It
// replaces the list, because Compose would not merge entries whose targets differ in a trailing slash.
func (s *Service) SentFix(targets []string) Fix {
	var entries []map[string]any
	_ = yaml.Unmarshal([]byte(Literal(string(s.Settings["volumes"]))), &entries) // they have been parsed before
	for i, m := range s.Volumes {
		if target := path.Clean(m.Target); slices.Contains(targets, target) {
			entries[i] = map[string]any{
				"type": "bind", "source": SentSource, "target": Literal(target), "read_only": true,
				"bind": map[string]bool{"create_host_path": false},
			}
		}
	}
	return s.Fix("volumes", Replace{entries})
}

// WithoutData returns a copy of the service whose mounts at some targets refer to nothing on the host.
func (s *Service) WithoutData(targets []string) *Service {
	edited := *s
	edited.Volumes = slices.Clone(s.Volumes)
	for i, m := range s.Volumes {
		if slices.Contains(targets, path.Clean(m.Target)) {
			edited.Volumes[i] = mount{Target: m.Target, ReadOnly: true}
		}
	}
	return &edited
}

// MountPoint is a path at which a container mounts something.
type MountPoint struct {
	Target   string
	HostPath string // of a bind mount
	Heir     string // describes the container, if it is one that inherits the service's mounts
}

// MountPoints returns those of the service's containers, and of the containers that inherit their mounts.
func (s *Service) MountPoints() []MountPoint {
	points := append(s.inheritedPoints(), s.tmpfsPoints()...)
	addHeir := func(heir string, more []MountPoint) {
		for _, p := range more {
			if !slices.Contains(points, p) {
				p.Heir = heir
				points = append(points, p)
			}
		}
	}

	for _, h := range s.PreStart {
		addHeir("its pre_start hook", s.asService(h).inheritedPoints())
	}
	for _, name := range s.project.serviceNames() {
		if other := s.project.Services[name]; slices.Contains(other.volumeParents(), s) {
			addHeir("service "+name, append(other.inheritedPoints(), other.tmpfsPoints()...))
		}
	}
	return points
}

// inheritedPoints returns the mount points that volumes_from passes on.
func (s *Service) inheritedPoints() (points []MountPoint) {
	for _, b := range s.Binds() {
		points = append(points, MountPoint{Target: b.Target, HostPath: b.Source})
	}
	for _, m := range s.Volumes {
		if m.Type != "bind" {
			points = append(points, MountPoint{Target: path.Clean(m.Target)})
		}
	}
	for _, parent := range s.volumeParents() { // Compose refuses a cycle
		points = append(points, parent.inheritedPoints()...)
	}
	return points
}

func (s *Service) tmpfsPoints() (points []MountPoint) {
	for _, spec := range s.Tmpfs {
		target, _, _ := strings.Cut(spec, ":")
		points = append(points, MountPoint{Target: path.Clean(target)})
	}
	return points
}

func (s *Service) volumeParents() []*Service {
	return (&Service{VolumesFrom: s.VolumesFrom, project: s.project}).Parents()
}

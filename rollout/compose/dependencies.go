package compose

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Dependency is an entry of depends_on. Compose adds one for each link and each parent.
type Dependency struct {
	Condition         string
	Restart, Required bool
}

// Dependents returns the services that depend on s directly.
func (s *Service) Dependents() (dependents []*Service) {
	for _, name := range s.project.serviceNames() {
		other := s.project.Services[name]
		if _, depends := other.DependsOn[s.Name]; depends {
			dependents = append(dependents, other)
		}
	}
	return dependents
}

func (s *Service) awaits(job *Service) bool {
	return s.DependsOn[job.Name].Condition == "service_completed_successfully"
}

func (s *Service) isJob() bool {
	return slices.ContainsFunc(s.Dependents(), func(d *Service) bool { return d.awaits(s) })
}

// Awaiters returns the services that wait for s to exit, also through other jobs.
func (s *Service) Awaiters() []*Service {
	found := []*Service{s}
	for i := 0; i < len(found); i++ {
		for _, d := range found[i].Dependents() {
			if d.awaits(found[i]) && !slices.Contains(found, d) {
				found = append(found, d)
			}
		}
	}
	return found[1:]
}

// IsOptional reports whether services depend on s, and all of them with `required: false`.
func (s *Service) IsOptional() bool {
	dependents := s.Dependents()
	return len(dependents) > 0 && !slices.ContainsFunc(dependents, func(d *Service) bool { return d.DependsOn[s.Name].Required })
}

// DependsOnLabel returns the label from which Compose learns the order of the services if it has no file.
func (s *Service) DependsOnLabel() string {
	var entries []string
	for _, name := range slices.Sorted(maps.Keys(s.DependsOn)) {
		if d := s.DependsOn[name]; s.project.Services[name] != nil {
			entries = append(entries, fmt.Sprintf("%s:%s:%t", name, d.Condition, d.Restart))
		}
	}
	return strings.Join(entries, ",")
}

// Parents returns the services whose namespaces or volumes s shares.
func (s *Service) Parents() (parents []*Service) {
	add := func(name string) {
		if parent := s.project.Services[name]; parent != nil {
			parents = append(parents, parent)
		}
	}
	for _, mode := range []string{s.NetworkMode, s.IPC, s.PID} {
		if name, isService := strings.CutPrefix(mode, "service:"); isService {
			add(name)
		}
	}
	for _, from := range s.VolumesFrom {
		name, _, _ := strings.Cut(from, ":")
		add(name)
	}
	return parents
}

// Sidecars returns the services that run in a namespace of s.
func (s *Service) Sidecars() (sidecars []*Service) {
	for _, name := range s.project.serviceNames() {
		if o := s.project.Services[name]; slices.Contains([]string{o.NetworkMode, o.IPC, o.PID}, "service:"+s.Name) {
			sidecars = append(sidecars, o)
		}
	}
	return sidecars
}

// NetworksWithDependencies returns the keys of the networks of the service and all that it depends on.
func (s *Service) NetworksWithDependencies() map[string]bool {
	keys := map[string]bool{}
	for _, service := range s.project.withDependencies([]string{s.Name}) {
		for key := range service.Networks {
			keys[key] = true
		}
	}
	return keys
}

package compose

import (
	"cmp"
	"encoding/json"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay/local/sshdial"
	"github.com/heddle-net/heddle/rollout/plan"
)

// Service is a service of a project.
type Service struct {
	Name         string `json:"-"`
	Image        string
	HasImageName bool `json:"-"` // Image is from the file, so a registry may have it
	Build        *json.RawMessage
	Provider     *struct{}
	PullPolicy   string `json:"pull_policy"`

	Scale  *int
	Deploy struct {
		Mode          string
		EndpointMode  string `json:"endpoint_mode"`
		Labels        map[string]string
		Placement     struct{ Constraints []string }
		Replicas      *int
		UpdateConfig  struct{ Order, Monitor string } `json:"update_config"`
		RestartPolicy struct{ Condition string }      `json:"restart_policy"`
	}
	Healthcheck struct {
		Test    []string
		Disable bool
	}
	Restart   string
	DependsOn map[string]Dependency `json:"depends_on"`
	PreStart  []startHook           `json:"pre_start"`
	PostStart []Hook                `json:"post_start"`
	PreStop   []Hook                `json:"pre_stop"`

	Labels        map[string]string
	ContainerName string `json:"container_name"`
	MAC           string `json:"mac_address"`
	NetworkMode   string `json:"network_mode"`
	IPC, PID      string
	Networks      map[string]attachment
	Links         []string
	Ports         []Port
	WrittenPorts  []Port `json:"-"` // before Project.Derive

	Volumes          []mount
	VolumesFrom      []string `json:"volumes_from"`
	Tmpfs            []string
	Configs, Secrets []fileRef

	OwnHosts []sshdial.Host             `json:"-"` // from its x-heddle
	Rerun    *bool                      `json:"-"` // likewise
	Settings map[string]json.RawMessage `json:"-"` // all of them
	project  *Project
}

// Port is an entry of a service's ports. Compose lists each port of a range.
type Port struct {
	Published, Protocol, Mode string
	Target                    uint16
	HostIP                    string `json:"host_ip"`
}

type attachment struct {
	Aliases    []string
	UsesName   *bool             `json:"use_service_name_alias"`
	GwPriority int               `json:"gw_priority"`
	DriverOpts map[string]string `json:"driver_opts"`
	IPv4       string            `json:"ipv4_address"`
	IPv6       string            `json:"ipv6_address"`
	MAC        string            `json:"mac_address"`
}

type mount struct {
	Type, Source, Target string
	ReadOnly             bool `json:"read_only"`
	Bind                 struct {
		CreateHostPath *bool `json:"create_host_path"`
	}
}

func (m mount) isHostData() bool    { return m.Type == "bind" && path.Ext(m.Source) != ".sock" }
func (m mount) isNamedVolume() bool { return m.Type == "volume" && m.Source != "" }

// Hook is a command that runs in a container.
type Hook struct {
	Command     []string
	User        string
	Privileged  bool
	WorkingDir  string `json:"working_dir"`
	Environment map[string]string
}

// startHook is a container that runs before the service's, and also has all of its mounts.
type startHook struct {
	Image            string
	Volumes          []mount
	Configs, Secrets []fileRef
}

// Replicas returns the number of containers that the service should have on each host.
func (s *Service) Replicas() int { return *cmp.Or(s.Scale, s.Deploy.Replicas, new(1)) }

// HasHealthCheck reports whether Docker checks the service's containers, given the check of its image.
func (s *Service) HasHealthCheck(imageTest []string) bool {
	test := slices.Concat(s.Healthcheck.Test, imageTest)
	return !s.Healthcheck.Disable && len(test) > 0 && test[0] != "NONE"
}

// Wanted returns the planner's view of the service, given the volumes that its image declares.
func (s *Service) Wanted(imageVolumes []string) plan.Service {
	policy := cmp.Or(s.Deploy.RestartPolicy.Condition, s.Restart)
	neverRestarts := policy == "no" || policy == "none"
	wanted := plan.Service{
		Name:      s.Name,
		Replicas:  s.Replicas(),
		Order:     plan.Order(s.Deploy.UpdateConfig.Order),
		IsJob:     s.isJob(),
		MayExit:   neverRestarts || strings.HasPrefix(policy, "on-failure") || policy == "" && !s.IsServer(),
		Restarts:  policy != "" && !neverRestarts,
		IsGlobal:  s.isGlobal(),
		Exclusive: s.exclusive(),
		Writable:  s.writable(imageVolumes),
	}
	if monitor, err := time.ParseDuration(s.Deploy.UpdateConfig.Monitor); err == nil {
		wanted.Monitor = &monitor
	}
	return wanted
}

// isGlobal reports whether the service is meant for every host. With a constraint, the mode is Swarm's idiom for a
// database on one node.
func (s *Service) isGlobal() bool {
	selectsNodes := func(constraint string) bool { return !strings.Contains(constraint, "node.platform.") }
	return s.Deploy.Mode == "global" && !slices.ContainsFunc(s.Deploy.Placement.Constraints, selectsNodes)
}

// IsServer reports whether the file expects the service to keep running.
func (s *Service) IsServer() bool {
	const key = "heddle.service"
	isBackend := s.Labels[key] != ""
	for _, a := range s.Networks {
		isBackend = isBackend || a.DriverOpts[key] != ""
	}
	mustBeHealthy := slices.ContainsFunc(s.Dependents(), func(d *Service) bool { return d.DependsOn[s.Name].Condition == "service_healthy" })
	return isBackend || mustBeHealthy || len(s.WrittenPorts) > 0 || s.HasHealthCheck(nil)
}

func (s *Service) exclusive() (settings []string) {
	add := func(key, value string) {
		if value != "" {
			settings = append(settings, key+" "+value)
		}
	}

	add("container_name", s.ContainerName)
	add("mac_address", s.MAC)
	for _, name := range slices.Sorted(maps.Keys(s.Networks)) {
		add("ipv4_address", s.Networks[name].IPv4)
		add("ipv6_address", s.Networks[name].IPv6)
		add("mac_address", s.Networks[name].MAC)
	}
	for _, p := range s.Ports {
		if isDynamic := p.Published == "0" || strings.Contains(p.Published, "-"); !isDynamic {
			add("host port", p.Published)
		}
	}
	if s.NetworkMode == "host" || strings.Contains(s.NetworkMode, ":") {
		add("network_mode", s.NetworkMode)
	}
	for _, sidecar := range s.Sidecars() {
		add("a namespace that it shares with", sidecar.Name)
	}
	return slices.Compact(settings)
}

// AnonymousCaveat follows an anonymous volume in plan.Service.Writable.
const AnonymousCaveat = " (which start-first replaces with an empty one)"

func (s *Service) writable(imageVolumes []string) (storage []string) {
	isMounted := map[string]bool{}
	for _, spec := range s.Tmpfs {
		target, _, _ := strings.Cut(spec, ":")
		isMounted[path.Clean(target)] = true
	}

	for _, m := range s.Volumes {
		isMounted[path.Clean(m.Target)] = true
		switch {
		case m.ReadOnly:
		case m.isHostData():
			storage = append(storage, "the bind mount "+m.Source)
		case m.isNamedVolume():
			storage = append(storage, "the volume "+m.Source)
		case m.Type == "volume":
			storage = append(storage, "an anonymous volume at "+m.Target+AnonymousCaveat)
		}
	}
	for _, target := range imageVolumes {
		if !isMounted[path.Clean(target)] {
			storage = append(storage, "its image's volume at "+target+AnonymousCaveat)
		}
	}
	for _, from := range s.VolumesFrom {
		storage = append(storage, "the volumes from "+from) // Compose drops a :ro here
	}
	return storage
}

// Storage returns the named volumes and host paths that the service writes to, by mount point.
func (s *Service) Storage() map[string]string { return s.sources(false) }

// Mounted is like Storage, but includes what the service only reads.
func (s *Service) Mounted() map[string]string { return s.sources(true) }

func (s *Service) sources(withReadOnly bool) map[string]string {
	sources := map[string]string{}
	for _, m := range s.Volumes {
		switch {
		case m.ReadOnly && !withReadOnly:
		case m.isHostData():
			sources[path.Clean(m.Target)] = m.Source
		case m.isNamedVolume():
			sources[path.Clean(m.Target)] = s.project.Volumes[m.Source].Name
		}
	}
	return sources
}

// OwnStorage returns the part of Storage that no service with other hosts writes to.
func (s *Service) OwnStorage() []string {
	hosts, _ := s.Hosts()
	sources := slices.Sorted(maps.Values(s.Storage()))
	for _, other := range s.project.Services {
		if otherHosts, _ := other.Hosts(); !slices.Equal(hosts, otherHosts) {
			for _, shared := range other.Storage() {
				sources = slices.DeleteFunc(sources, func(source string) bool { return source == shared })
			}
		}
	}
	return sources
}

// NetworkNames returns the names under which the service is found, by the name of the network.
func (s *Service) NetworkNames() map[string][]string {
	const key = "heddle.service"
	names := map[string][]string{}
	for network, a := range s.Networks {
		all := append([]string{s.Name, s.ContainerName, cmp.Or(a.DriverOpts[key], s.Labels[key])}, a.Aliases...)
		names[s.project.Networks[network].Name] = slices.DeleteFunc(all, func(name string) bool { return name == "" })
	}
	return names
}

// ImageKey is the same for services that name the same image, or build theirs in the same way.
func (s *Service) ImageKey() string {
	if s.HasImageName || s.Build == nil {
		return s.Image
	}
	return string(*s.Build)
}

// OtherImages returns the images of the service's hooks and volumes.
func (s *Service) OtherImages() (images []string) {
	for _, hook := range s.PreStart {
		if hook.Image != "" {
			images = append(images, hook.Image)
		}
	}
	for _, m := range s.Volumes {
		if m.Type == "image" && s.project.Services[m.Source] == nil {
			images = append(images, m.Source)
		}
	}
	return images
}

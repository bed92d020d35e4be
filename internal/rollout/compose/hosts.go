package compose

import (
	"fmt"
	"regexp"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/heddle-net/heddle/internal/sshdial"
)

// maxHosts is the size of the largest supported cluster.
const maxHosts = 1000

// extension is the value of x-heddle.
type extension struct {
	Value yaml.Node `yaml:"x-heddle"`
}

// parseHosts reads x-heddle from Compose's model in YAML. In JSON, a service has no extensions.
func (p *Project) parseHosts(model []byte) (err error) {
	var file struct {
		Top      extension `yaml:",inline"`
		Services map[string]extension
	}
	if err := yaml.Unmarshal(model, &file); err != nil {
		return fmt.Errorf("failed to read the output of `docker compose config`: %w", err)
	}

	if p.Hosts, err = file.Top.hosts("x-heddle"); err != nil {
		return err
	}
	for _, name := range p.serviceNames() {
		if p.Services[name].OwnHosts, err = file.Services[name].hosts("services." + name + ".x-heddle"); err != nil {
			return err
		}
	}
	return nil
}

func (e extension) hosts(key string) (hosts []sshdial.Host, _ error) {
	// A file may use the name for an anchor of its own, such as a network's settings.
	var settings map[string]yaml.Node
	if e.Value.IsZero() || e.Value.Decode(&settings) == nil && isAnchor(settings) {
		return nil, nil
	}

	var names []string
	list := settings["hosts"]
	if len(settings) != 1 || list.Decode(&names) != nil || len(names) == 0 || len(names) != len(list.Content) {
		return nil, fmt.Errorf("invalid %s: expected only a list of hosts, such as {hosts: [n1, deploy@n2]}", key)
	}
	if len(names) > maxHosts {
		return nil, fmt.Errorf("invalid %s: it has %d hosts, and the limit is %d", key, len(names), maxHosts)
	}

	for _, name := range names {
		host, err := sshdial.ParseName(key+".hosts", name)
		switch {
		case err != nil:
			return nil, err
		case !plainHost.MatchString(host.SSH):
			return nil, fmt.Errorf("invalid %s.hosts entry %.80q: expected [user@]host[:port]", key, host.SSH)
		case slices.Contains(hosts, host):
			return nil, fmt.Errorf("invalid %s.hosts: it has %s twice; list it once", key, name)
		}
		hosts = append(hosts, host)
	}
	return hosts, nil
}

// plainHost excludes what a shell interprets, because ssh passes the name to a ProxyCommand.
var plainHost = regexp.MustCompile(`^[\w.@:%+-]+$`)

// isAnchor reports whether the settings are Compose's, and do not name hosts.
func isAnchor(settings map[string]yaml.Node) bool {
	has := func(key string) bool { return settings[key].Kind != 0 }
	return !has("hosts") && slices.ContainsFunc([]string{"driver", "driver_opts", "external", "labels", "networks", "deploy"}, has)
}

// ListedHosts returns every host that the file names.
func (p *Project) ListedHosts() []sshdial.Host {
	hosts := slices.Clone(p.Hosts)
	for _, name := range p.serviceNames() {
		for _, host := range p.Services[name].OwnHosts {
			if !slices.Contains(hosts, host) {
				hosts = append(hosts, host)
			}
		}
	}
	return hosts
}

// Hosts returns where the file places the service, or nil. isInherited says that this is the project's list.
func (s *Service) Hosts() (hosts []sshdial.Host, isInherited bool) {
	if s.OwnHosts != nil {
		return s.OwnHosts, false
	}
	if parents := s.Parents(); len(parents) > 0 {
		return parents[0].Hosts()
	}

	// A migration runs once. A job with storage prepares each host's own.
	if s.isJob() && len(s.writable(nil)) == 0 {
		for _, dependency := range s.project.withDependencies([]string{s.Name}) {
			if dependency.OwnHosts != nil {
				return dependency.OwnHosts[:1], false
			}
		}
	}
	return s.project.Hosts, true
}

package compose

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"

	"go.yaml.in/yaml/v3"

	"github.com/heddle-net/heddle/overlay/local/sshdial"
)

// maxHosts is the size of the largest supported cluster.
const maxHosts = 1000

// extension is the value of x-heddle.
type extension struct {
	Value yaml.Node `yaml:"x-heddle"`
}

// extensions are those of a Compose file, or of Compose's model.
type extensions struct {
	Top      extension `yaml:",inline"`
	Include  []yaml.Node
	Services map[string]struct {
		Own    extension `yaml:",inline"`
		Deploy extension
	}
}

// of returns a service's extension, or for "" the project's.
func (e extensions) of(service string) extension {
	if service == "" {
		return e.Top
	}
	return e.Services[service].Own
}

func (e extension) settings() (settings map[string]yaml.Node) {
	_ = e.Value.Decode(&settings) // any other kind of value has none
	return settings
}

// parseHosts reads x-heddle from Compose's model in YAML. In JSON, a service has no extensions.
func (p *Project) parseHosts(model []byte) (err error) {
	var file extensions
	if err := yaml.Unmarshal(model, &file); err != nil {
		return fmt.Errorf("failed to read the output of `docker compose config`: %w", err)
	}

	p.warnAboutMisplacedHosts(model)

	if !file.Top.Value.IsZero() && !p.isForeign("", file.Top) {
		if err := p.parseExtension(file.Top); err != nil {
			return err
		}
	}
	for _, name := range p.serviceNames() {
		service := file.Services[name]
		if !service.Deploy.Value.IsZero() {
			p.Misplaced = append(p.Misplaced, fmt.Sprintf("services.%s.deploy.x-heddle has no effect; move it out of deploy", name))
		}
		if err := p.Services[name].parseExtension(service.Own); err != nil {
			return err
		}
	}
	return nil
}

func (p *Project) parseExtension(e extension) (err error) {
	settings := e.settings()
	if stack, isSet := settings["stack"]; isSet {
		if p.IsStack, err = strconv.ParseBool(stack.Value); err != nil {
			return fmt.Errorf("invalid x-heddle.stack %.40q: expected true or false", stack.Value)
		}
		if delete(settings, "stack"); len(settings) == 0 {
			return errors.New("invalid x-heddle: stack needs the project's hosts beside it, as in {hosts: [n1, n2], stack: true}")
		}
	}
	p.Hosts, err = hostsIn(settings, "x-heddle")
	return err
}

func (s *Service) parseExtension(e extension) (err error) {
	if e.Value.IsZero() || s.project.isForeign(s.Name, e) {
		return nil
	}

	key, settings := "services."+s.Name+".x-heddle", e.settings()
	if rerun, isSet := settings["rerun"]; isSet {
		value, err := strconv.ParseBool(rerun.Value) // a variable makes it a string
		if err != nil {
			return fmt.Errorf("invalid %s.rerun %.40q: expected true or false", key, rerun.Value)
		}
		if s.Rerun = &value; !s.isJob() {
			s.project.Warnings = append(s.project.Warnings,
				key+".rerun has no effect, because no service depends on it with service_completed_successfully")
		}
		if delete(settings, "rerun"); len(settings) == 0 {
			return nil
		}
	}
	s.OwnHosts, err = hostsIn(settings, key)
	return err
}

func hostsIn(settings map[string]yaml.Node, key string) (hosts []sshdial.Host, _ error) {
	var names []string
	list := settings["hosts"]
	if len(settings) != 1 || list.Decode(&names) != nil || len(names) == 0 || len(names) != len(list.Content) {
		return nil, fmt.Errorf("invalid %s: expected only a list of hosts, such as {hosts: [n1, deploy@n2]}, for the project also {stack: true}, and for a job {rerun: true}", key)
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
			return nil, fmt.Errorf("invalid %s.hosts: it has %s twice; list it once, and in a later file write `hosts: !override [...]`", key, name)
		}
		hosts = append(hosts, host)
	}
	return hosts, nil
}

// plainHost excludes what a shell interprets, because ssh passes the name to a ProxyCommand.
var plainHost = regexp.MustCompile(`^[\w.@:%+-]+$`)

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

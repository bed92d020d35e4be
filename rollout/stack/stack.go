// Package stack derives what a Compose project with `stack: true` needs in order to span its hosts: edits for Compose,
// and heddle's networks and services. It is pure.
// See docs/dev/decisions/0124-a-rollout-warns-about-risks.md.
package stack

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/compose"
)

// Stack is what a project's file asks for.
type Stack struct {
	Project  string
	Networks map[string]Network // by Compose's key
	Services map[string]*Service
	Edits    []compose.Fix // they apply after the project's files
}

// Service is what is derived for a Compose service.
type Service struct {
	// Names has the aliases of its virtual IP in each of the project's own networks, by the network's name.
	Names map[string][]string
	// AllowsVIP is false if the file rules out a virtual IP. The image may do so too, with a volume.
	AllowsVIP bool
	MayFinish bool // it may be a task that exits for good, or has no replica

	Ports       []overlay.Publish // those that move from its containers to a heddle service, one by one
	PortNetwork string            // the name of the network that has its default route
	HasIPv6     bool              // that network has
	KeepsPorts  bool              // its containers publish them, because that is no heddle overlay network

	GetsRestart   bool // the file has no restart policy for it
	LosesAttempts bool // Docker cannot apply its max_attempts
}

// Existing describes a network that exists before the rollout.
type Existing struct {
	IsOverlay            bool // it is a heddle network that can have services
	Internal, IPv4, IPv6 bool
}

// Derive reads a project before its edits are applied. existing has networks by name.
func Derive(p *compose.Project, existing map[string]Existing) (*Stack, error) {
	s := &Stack{Project: p.Name, Networks: map[string]Network{}, Services: map[string]*Service{}}
	networks := map[string]Existing{} // by key
	var problems []error
	for _, key := range slices.Sorted(maps.Keys(p.Networks)) {
		n := p.Networks[key]
		actual, exists := existing[n.Name]
		if !exists {
			actual = Existing{Internal: n.Internal, IPv4: true, IPv6: n.IPv6}
		}
		if networks[key] = actual; !IsDerived(n) {
			continue
		}

		derived, err := deriveNetwork(p.Name, key, n)
		if err != nil {
			problems = append(problems, fmt.Errorf("network %s: %w", key, err))
		}
		s.Networks[key] = derived
		networks[key] = Existing{IsOverlay: true, Internal: derived.Internal, IPv4: derived.IPv4, IPv6: derived.IPv6}
		s.Edits = append(s.Edits, replaceNetwork(key, map[string]any{"name": compose.Literal(n.Name), "external": true}))
	}

	links := linkAliases(p)
	for _, name := range slices.Sorted(maps.Keys(p.Services)) {
		c, derived := p.Services[name], &Service{Names: map[string][]string{}}
		isJob := c.Wanted(nil).IsJob || strings.HasSuffix(c.Deploy.Mode, "-job")
		derived.AllowsVIP = !isJob && c.Deploy.EndpointMode != "dnsrr" && !hasFixedAddress(c)
		s.Services[name] = derived

		s.addNames(p, c, links[name])
		s.addLabels(c)
		if !isJob {
			s.addRestart(c)
			s.movePorts(p, c, networks)
		}
		derived.MayFinish = derived.MayFinish || c.Replicas() == 0
	}
	s.dropSharedNames()
	return s, errors.Join(problems...)
}

// Owner returns the owner of a project's networks and services.
func Owner(project string) string { return overlay.ShortName("compose." + project) }

// ServiceName returns the name of the heddle service for a Compose service.
func (s *Stack) ServiceName(name string) string { return overlay.ShortName(s.Project + "_" + name) }

func hasFixedAddress(c *compose.Service) bool {
	for _, a := range c.Networks {
		if cmp.Or(a.IPv4, a.IPv6) != "" {
			return true
		}
	}
	return false
}

// linkAliases returns, by service, the names that links give to no other service. Docker's links end at the host.
func linkAliases(p *compose.Project) map[string][]string {
	servers := map[string]map[string]bool{}
	for _, client := range p.Services {
		for _, link := range client.Links {
			if server, alias, _ := strings.Cut(link, ":"); alias != "" && p.Services[alias] == nil {
				if servers[alias] == nil {
					servers[alias] = map[string]bool{}
				}
				servers[alias][server] = true
			}
		}
	}

	aliases := map[string][]string{}
	for _, alias := range slices.Sorted(maps.Keys(servers)) {
		if all := slices.Collect(maps.Keys(servers[alias])); len(all) == 1 {
			aliases[all[0]] = append(aliases[all[0]], alias)
		}
	}
	return aliases
}

func (s *Stack) addNames(p *compose.Project, c *compose.Service, linked []string) {
	qualified := s.Project + "_" + c.Name
	for _, key := range slices.Sorted(maps.Keys(c.Networks)) {
		a, network := c.Networks[key], p.Networks[key].Name
		if slices.Contains([]string{"bridge", "host", "none"}, network) { // Docker refuses aliases in these
			continue
		}

		added, names := []string{qualified, "tasks." + qualified}, slices.Clone(a.Aliases)
		if a.UsesName == nil || *a.UsesName {
			added, names = append(added, "tasks."+c.Name), append(names, c.Name)
		}
		if _, isOwn := s.Networks[key]; isOwn {
			added, names = append(added, linked...), append(names, linked...)
			s.Services[c.Name].Names[network] = serviceAliases(names, s.ServiceName(c.Name))
		}
		s.Edits = append(s.Edits, compose.Fix{Path: []string{"services", c.Name, "networks", key, "aliases"}, Value: added})
	}
}

// serviceAliases omits the names that a heddle service cannot have. They still resolve to the containers.
func serviceAliases(names []string, service string) (aliases []string) {
	for _, name := range names {
		if alias := strings.ToLower(name); overlay.ValidateServiceAlias(alias) == nil && !strings.EqualFold(alias, service) {
			aliases = append(aliases, alias)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(aliases)))
}

// dropSharedNames leaves a name of several services to their containers, because a virtual IP would hide the others.
func (s *Stack) dropSharedNames() {
	users := map[[2]string]int{}
	for _, service := range s.Services {
		for network, names := range service.Names {
			for _, name := range names {
				users[[2]string{network, name}]++
			}
		}
	}
	for _, service := range s.Services {
		for network, names := range service.Names {
			service.Names[network] = slices.DeleteFunc(names, func(name string) bool { return users[[2]string{network, name}] > 1 })
		}
	}
}

func (s *Stack) addLabels(c *compose.Service) {
	labels := map[string]string{}
	for key, value := range c.Deploy.Labels {
		if key = ContainerLabel(key); !hasKey(c.Labels, key) {
			labels[key] = compose.Literal(value)
		}
	}
	if len(labels) > 0 {
		s.Edits = append(s.Edits, c.Fix("labels", labels))
	}
}

// ContainerLabel returns the key that an entry of deploy.labels has on a container.
func ContainerLabel(key string) string {
	if key == "traefik.swarm.network" {
		return "traefik.docker.network"
	}
	return key
}

// addRestart follows Compose, which prefers deploy.restart_policy to restart, even without a condition.
func (s *Stack) addRestart(c *compose.Service) {
	var deploy struct {
		Policy *struct {
			Attempts int `json:"max_attempts"`
		} `json:"restart_policy"`
	}
	_ = json.Unmarshal(c.Settings["deploy"], &deploy) // it may be absent

	derived, condition := s.Services[c.Name], c.Deploy.RestartPolicy.Condition
	switch {
	case deploy.Policy == nil && c.Restart == "":
		derived.GetsRestart = true
		s.Edits = append(s.Edits, c.Fix("restart", "unless-stopped"))
	case deploy.Policy != nil && (condition == "" || condition == "any"):
		derived.LosesAttempts = deploy.Policy.Attempts > 0
		s.Edits = append(s.Edits, c.Fix("deploy.restart_policy", compose.Replace{Value: map[string]string{"condition": "any"}}))
	default:
		derived.MayFinish = c.Wanted(nil).MayExit && !c.IsServer()
	}
}

func (s *Stack) movePorts(p *compose.Project, c *compose.Service, networks map[string]Existing) {
	var written []any
	_ = json.Unmarshal(c.Settings["ports"], &written) // they have been parsed before
	var moved []overlay.Publish
	kept := []any{}
	for i, port := range c.Ports {
		if published, isFixed := toPublish(port); isFixed {
			moved = append(moved, published)
		} else {
			kept = append(kept, written[i])
		}
	}
	if len(moved) == 0 || len(c.Networks) == 0 {
		return
	}

	derived, key := s.Services[c.Name], defaultRoute(p, c, networks)
	derived.PortNetwork, derived.HasIPv6 = p.Networks[key].Name, networks[key].IPv6
	if n := networks[key]; !n.IsOverlay || n.Internal {
		derived.KeepsPorts = true
		return
	}
	derived.Ports = moved
	s.Edits = append(s.Edits, c.Fix("ports", compose.Replace{Value: kept}))
}

// OwnPorts returns the fixed ports that a service's containers publish, and the key of the network that has them.
func OwnPorts(p *compose.Project, c *compose.Service) (ports []overlay.Publish, key string) {
	networks := map[string]Existing{}
	for key, n := range p.Networks {
		networks[key] = Existing{Internal: n.Internal, IPv4: true, IPv6: n.IPv6}
	}
	for _, port := range c.Ports {
		if published, isFixed := toPublish(port); isFixed && len(c.Networks) > 0 {
			ports, key = append(ports, published), defaultRoute(p, c, networks)
		}
	}
	return ports, key
}

// toPublish reports false for a port whose host port Docker chooses.
func toPublish(port compose.Port) (_ overlay.Publish, isFixed bool) {
	number, err := strconv.ParseUint(port.Published, 10, 16)
	p := overlay.Publish{Port: uint16(number), Target: port.Target, Proto: cmp.Or(port.Protocol, "tcp"), Mode: overlay.PublishIngress}
	p.Addr, _ = netip.ParseAddr(port.HostIP) // Compose has checked it
	if port.Mode == "host" || p.Addr.IsValid() && !p.Addr.IsUnspecified() {
		p.Mode = overlay.PublishLocal
	}
	return p, err == nil && number != 0
}

// defaultRoute returns the key of the network that Docker chooses as a container's gateway. In any other, clients
// would appear as the network's gateway.
func defaultRoute(p *compose.Project, c *compose.Service, networks map[string]Existing) string {
	count := func(isTrue bool) int { return map[bool]int{true: 1}[isTrue] }
	return slices.MinFunc(slices.Collect(maps.Keys(c.Networks)), func(a, b string) int {
		return cmp.Or(
			count(networks[a].Internal)-count(networks[b].Internal),
			cmp.Compare(c.Networks[b].GwPriority, c.Networks[a].GwPriority),
			count(networks[b].IPv4 && networks[b].IPv6)-count(networks[a].IPv4 && networks[a].IPv6),
			cmp.Compare(p.Networks[a].Name, p.Networks[b].Name))
	})
}

func hasKey[K comparable, V any](m map[K]V, key K) bool {
	_, has := m[key]
	return has
}

package rollout

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/compose"
	"github.com/heddle-net/heddle/rollout/plan"
	"github.com/heddle-net/heddle/rollout/review"
)

// This file observes what package review needs, and prints its findings.

// checkEffects says which settings do not take effect. refusals are those so far, whose edits it completes.
func (r *rollout) checkEffects(ctx context.Context, refusals error) error {
	facts := review.Facts{
		Project: r.project, NamesHosts: r.fileNamesHosts, Edits: fixesIn(refusals),
		Services: map[string]*review.Service{}, Hosts: map[string]review.Host{}, Bridges: map[string]bool{},
		Uninterpolated: sync.OnceValue(func() map[string]any { return r.project.Uninterpolated(ctx) }),
	}
	for name, s := range r.project.Services {
		facts.Services[name] = r.describeService(ctx, s)
	}
	r.addContainers(facts.Services)
	for _, h := range r.hosts {
		facts.Hosts[h.address.Name()] = h.describe(ctx)
	}
	for key, n := range r.project.Networks {
		facts.Bridges[key] = !r.isDerived(key) && r.endsAtHost(ctx, n, facts.Hosts)
	}

	if r.stack != nil {
		r.describeStack(ctx, &facts)
	}

	for _, h := range r.hosts {
		h.noteExposedPorts(ctx, facts.Hosts[h.address.Name()].Networks)
	}

	var findings []review.Finding
	var problems []error
	findings, r.fixes = review.Run(facts)
	for _, f := range findings {
		switch f.Severity {
		case review.Fact:
			r.Note(f.Subject + ": " + f.Text)
		case review.Note:
			r.Note(fmt.Sprintf("%s: note: %s", f.Subject, f.Text))
		case review.Risk:
			r.risks = append(r.risks, risk{subject: f.Subject, text: f.Text, hasFix: true})
		case review.Refusal:
			problems = append(problems, &Refusal{error: fmt.Errorf("%s: %s", f.Subject, f.Text)})
		}
	}
	return errors.Join(problems...)
}

func (r *rollout) describeStack(ctx context.Context, facts *review.Facts) {
	facts.Stack, facts.Networks = r.stack, r.definitions.initial.Networks
	examined := map[*host]bool{}
	for name, ports := range r.moment(ctx, true).Ports() {
		described := facts.Services[name]
		described.PortChanges = ports
		described.NewPorts, described.HeldPorts = map[string][]overlay.Publish{}, map[string][]overlay.Publish{}
		for _, s := range r.instances[name] {
			h, address := s.host, s.host.address.Name()
			described.NewPorts[address], described.HeldPorts[address] = ports.Added, s.heldPorts
			if len(s.before) == 0 {
				described.NewPorts[address] = r.stack.Services[name].Ports
			}
			if host := facts.Hosts[address]; len(r.stack.Services[name].Ports) > 0 && !examined[h] {
				host.PortUsers, host.HasIPv6 = h.portUsers(ctx), h.conn.HasGlobalIPv6()
				facts.Hosts[address], examined[h] = host, true
			}
		}
	}
}

func (r *rollout) describeService(ctx context.Context, s *compose.Service) *review.Service {
	instances := r.instances[s.Name]
	described := &review.Service{Service: s, Wanted: s.Wanted(nil), IsSelected: len(instances) > 0}
	for _, address := range r.placements[s.Name].all {
		described.Hosts = append(described.Hosts, address.Name())
	}
	if len(instances) == 0 {
		return described
	}

	described.Wanted = instances[0].wanted()
	if described.Wanted.OwnsData() {
		described.DataHosts = hostsWithData(ctx, instances)
	}
	for _, instance := range instances {
		// A job's container may have been pruned.
		hasRun := slices.ContainsFunc(s.Awaiters(), func(awaiter *compose.Service) bool {
			return slices.ContainsFunc(instance.host.found, func(c listedContainer) bool { return c.Labels[composelabel.Service] == awaiter.Name })
		})
		if len(instance.before) == 0 && len(instance.steps) > 0 && !hasRun {
			described.NewHosts = append(described.NewHosts, instance.host.address.Name())
		}
	}
	names := s.NetworkNames()
	described.LosesHeddle = slices.ContainsFunc(r.endpoints, func(e overlay.Endpoint) bool {
		isUpdated := func(instance *service) bool { return instance.isReplaced && instance.host.status.Node == e.Node }
		return e.Labels[composelabel.Service] == s.Name && names[e.NetworkName] == nil && e.Scope != overlay.ScopeNode && slices.ContainsFunc(instances, isUpdated)
	})
	return described
}

func (r *rollout) addContainers(services map[string]*review.Service) {
	add := func(name string, c review.Container) {
		if s := services[name]; s != nil {
			s.Containers = append(s.Containers, c)
		}
	}
	for _, h := range r.hosts {
		for _, c := range h.found {
			name := c.Labels[composelabel.Service]
			described := review.Container{Host: h.address.Name()}
			if c.isRunning() {
				described.Networks = slices.Sorted(maps.Keys(c.NetworkSettings.Networks))
			}
			if s := h.service(name); s != nil {
				described.HasFinished = slices.ContainsFunc(s.before, func(b container) bool { return b.ID == c.ID && b.State == plan.Exited && b.ExitCode == 0 })
				described.LostLabels = s.labelsLostBy(c)
			}
			add(name, described)
		}
	}
	for _, c := range r.sightings() {
		if c.host == nil {
			add(c.Service, review.Container{Host: c.Host})
		}
	}
}

// labelsLostBy returns the keys that a container has, and that its successor would get from neither the file nor the image.
func (s *service) labelsLostBy(c listedContainer) (keys []string) {
	for key := range c.Labels {
		_, isInFile := s.Labels[key]
		_, isInImage := s.image.Config.Labels[key]
		if s.isReplaced && !isInFile && !isInImage {
			keys = append(keys, key)
		}
	}
	return keys
}

// describe gives a host the attributes that it would have in a swarm. Outside one, it has its node's role and labels.
func (h *host) describe(ctx context.Context) review.Host {
	var info struct {
		Name, OSType, Architecture string
		Labels                     []string
		Swarm                      struct {
			NodeID, LocalNodeState string
			ControlAvailable       bool
		}
	}
	_ = h.docker.get(ctx, "/info", &info) // without it, nothing is refused

	role := h.status.Role
	if info.Swarm.LocalNodeState == "active" {
		role = map[bool]overlay.Role{true: overlay.Manager, false: overlay.Worker}[info.Swarm.ControlAvailable]
	}
	attributes := map[string][]string{
		"node.hostname":      {info.Name, h.status.Name, h.address.Hostname()},
		"node.id":            {info.Swarm.NodeID, string(h.status.Node)},
		"node.role":          {string(role)},
		"node.platform.os":   {info.OSType},
		"node.platform.arch": {info.Architecture},
	}
	for _, label := range info.Labels {
		key, value, _ := strings.Cut(label, "=")
		attributes["engine.labels."+strings.ToLower(key)] = []string{value}
	}
	for key, value := range h.labels {
		attributes["node.labels."+strings.ToLower(key)] = []string{value}
	}

	var networks []dockerNetwork
	_ = h.docker.get(ctx, "/networks", &networks) // the file then decides
	drivers := map[string]string{}
	for _, n := range networks {
		drivers[n.Name] = n.Driver
	}
	return review.Host{Attributes: attributes, Networks: drivers, LacksSwarm: info.Swarm.LocalNodeState == "inactive"}
}

// endsAtHost reports whether a network's names resolve only within a host. Compose uses an existing network whatever
// the file says about it. Other plugins may span hosts.
func (r *rollout) endsAtHost(ctx context.Context, n compose.Network, described map[string]review.Host) bool {
	isLocal := func(driver string) bool { return slices.Contains([]string{"bridge", "macvlan", "ipvlan"}, driver) }
	for _, h := range r.hosts {
		switch driver := described[h.address.Name()].Networks[n.Name]; driver {
		case "":
		case "heddle":
			row, err := h.heddle.Network(ctx, n.Name)
			return err == nil && (row.Scope == overlay.ScopeNode || row.Driver == overlay.DriverBridge)
		default:
			return isLocal(driver)
		}
	}
	return !n.External && (n.Driver == "" || isLocal(n.Driver) || n.Driver == "heddle" && isLocal(n.DriverOpts["driver"]))
}

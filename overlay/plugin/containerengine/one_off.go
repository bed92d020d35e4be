package containerengine

import (
	"slices"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/problem"
)

// This file keeps the containers of `docker compose run` from getting their service's traffic. See
// docs/dev/decisions/0113-only-a-backend-that-can-serve.md.

// asksForTraffic reports whether an inspected container has its Compose service's alias or publishes ports.
// A one-off container does so only on request.
func (c Container) asksForTraffic() bool {
	service := c.Labels[composelabel.Service]
	return c.PublishesPorts || slices.ContainsFunc(c.Networks, func(a NetworkAttachment) bool {
		mayBeHostname := c.Hostname == service && len(a.DNSNames) == 0 // old versions list it as an alias
		return slices.Contains(a.Aliases, service) && !mayBeHostname
	})
}

// isBystander reports whether c is a one-off container that is not known to ask for traffic.
func (info endpointInfo) isBystander(c Container) bool {
	return c.Labels[composelabel.OneOff] == "True" && !info.asksForTraffic
}

// withoutInherited returns a container and its aliases without what a bystander has inherited from its
// service. A selector can match any label, so only those that configure it as a client remain.
func (info endpointInfo) withoutInherited(c Container) (_ Container, aliases []string) {
	if !info.isBystander(c) {
		return c, info.aliases
	}

	labels := map[string]string{}
	for _, key := range append([]string{composelabel.OneOff, overlay.LabelSocketBalancing}, zone.DiscoveryLabels...) {
		if value, set := c.Labels[key]; set {
			labels[key] = value
		}
	}
	if info.inspected { // the agent then drops the driver option for good
		labels[plugin.LabelOneOff] = "true"
	}

	aliases = slices.DeleteFunc(slices.Clone(info.aliases), func(name string) bool { return name == c.Labels[composelabel.Service] })
	c.Labels = labels
	return c, aliases
}

// hasInheritedService reports whether a bystander's endpoint still has the service from its driver option.
func (info endpointInfo) hasInheritedService(c Container, e overlay.Endpoint) bool {
	return e.Service != "" && info.container != "" && info.isBystander(c)
}

// oneOffWarnings names the labels that were given to a bystander in vain. Those that it shares with the
// containers of its Compose service are inherited.
func oneOffWarnings(c Container, all []Container) (found []problem.Problem) {
	if c.Labels[composelabel.OneOff] != "True" || c.asksForTraffic() {
		return nil
	}

	for _, key := range []string{LabelService, "traefik.enable", "heddle.metrics.port"} {
		isOrigin := func(other Container) bool {
			differs := func(label string) bool { return other.Labels[label] != c.Labels[label] }
			return differs(composelabel.OneOff) && !slices.ContainsFunc([]string{composelabel.Project, composelabel.Service, key}, differs)
		}
		if value := c.Labels[key]; value != "" && value != "false" && !slices.ContainsFunc(all, isOrigin) {
			found = append(found, problem.New(problem.IgnoredOption, problem.Subject{},
				"the label %s of container %s has no effect, because `docker compose run` created it",
				key, c.Name).
				Fix("if it should receive traffic, run it with --use-aliases"))
		}
	}
	return found
}

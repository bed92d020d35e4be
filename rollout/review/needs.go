package review

import (
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// This file finds the services that reach each other only within a host.

// need says that a service works only on the hosts of a partner.
type need struct {
	service, partner *Service
	loss             string // what the service lacks elsewhere; empty if the rollout enforces the need
	mayBeRisk        bool
}

func (r *review) needs() (needs []need) {
	for _, s := range r.services {
		for _, other := range r.services {
			if s == other || s.Replicas() == 0 || other.Replicas() == 0 {
				continue
			}
			add := func(loss string, mayBeRisk bool) { needs = append(needs, need{s, other, loss, mayBeRisk}) }

			_, isDependency := s.DependsOn[other.Name]
			switch volume := r.sharedVolume(s, other); {
			case slices.Contains(s.Parents(), other.Service):
				add("", false)
			case volume != "": // plan.FirstStart has the risk, because it knows what the volume holds
				add("does not see what "+other.Name+" writes to the volume "+volume, false)
			case isDependency && r.usesOwnHost(s) && (len(other.Ports) > 0 || other.NetworkMode == "host"):
				add("does not find the ports of "+other.Name+" on its own host", true)
			case r.isTraefikOnDocker(s) && r.hasTraefikLabels(other):
				add("does not see the labels of "+other.Name+" through Docker's socket", true)
			}
		}
	}
	return needs
}

// sharedVolume returns a volume on the host's own disk that s mounts and writer writes to, or "".
func (r *review) sharedVolume(s, writer *Service) string {
	for _, m := range s.Volumes {
		volume := at(r.Project.Model, "volumes", m.Source)
		isLocal := slices.Contains([]string{"", "local"}, text(at(volume, "driver"))) && at(volume, "driver_opts") == nil && at(volume, "external") == nil
		if m.Type == "volume" && volume != nil && isLocal && slices.Contains(slices.Collect(maps.Values(writer.Storage())), text(at(volume, "name"))) {
			return m.Source
		}
	}
	return ""
}

// usesOwnHost reports whether a service is told to connect to its host.
func (r *review) usesOwnHost(s *Service) bool {
	names := []string{"host.docker.internal"}
	if s.NetworkMode == "host" {
		names = append(names, "localhost", "127.0.0.1")
	}
	for _, entry := range entries(r.setting(s, "extra_hosts")) {
		if name, isGateway := strings.CutSuffix(entry, "=host-gateway"); isGateway {
			names = append(names, name)
		}
	}
	return r.mentions(s, names...)
}

func (r *review) usesDocker(s *Service) bool {
	for _, m := range s.Volumes {
		if m.Type == "bind" && path.Base(m.Source) == "docker.sock" {
			return true
		}
	}
	return r.setting(s, "use_api_socket") == true
}

func (r *review) isTraefikOnDocker(s *Service) bool {
	return strings.HasPrefix(path.Base(s.Image), "traefik") && r.usesDocker(s) && s.Labels["heddle.proxy"] == ""
}

func (r *review) hasTraefikLabels(s *Service) bool {
	labels := slices.Concat(entries(r.setting(s, "labels")), entries(r.setting(s, "deploy.labels")))
	return !slices.Contains(labels, "traefik.enable=false") && slices.ContainsFunc(labels, func(l string) bool { return strings.HasPrefix(l, "traefik.") })
}

// follow narrows each service to the hosts of its partners, as far as they have any in common.
func (r *review) follow(needs []need) {
	for hasChanged := true; hasChanged; {
		hasChanged = false
		for _, n := range needs {
			before := len(r.proposed[n.service])
			r.narrow(n.service, r.proposed[n.partner])
			hasChanged = hasChanged || len(r.proposed[n.service]) < before
		}
	}
}

func (r *review) reportNeed(n need) {
	s, partner := n.service, n.partner
	lacking := without(s.Hosts, partner.Hosts)
	switch {
	case n.loss == "" || !s.IsSelected && !partner.IsSelected:
	case len(lacking) > 0:
		r.report(r.riskIf(n.mayBeRisk && isNewlyApart(s, partner)), s.Name, "on %s, it %s; give it only hosts of %s in x-heddle",
			overlay.Several(lacking), n.loss, partner.Name)
	case len(without(s.Hosts, r.proposed[partner])) > 0:
		r.report(Note, s.Name, "it must follow %s to %s, because elsewhere it %s", partner.Name, overlay.Several(r.proposed[partner]), n.loss)
	}
}

// isNewlyApart reports whether this rollout is the first to run s on a host without its partner.
func isNewlyApart(s, partner *Service) bool {
	lacking := without(s.Hosts, partner.Hosts)
	isApartAlready := !partner.isNew() && len(without(common(s.runningHosts(), lacking), partner.runningHosts())) > 0
	return len(lacking) > 0 && !isApartAlready && (len(common(s.NewHosts, lacking)) > 0 || len(partner.NewHosts) > 0)
}

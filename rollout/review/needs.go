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

			switch volume, address := r.sharedVolume(s, other), r.usedAddress(s, other); {
			case slices.Contains(s.Parents(), other.Service):
				add("", false)
			case volume != "": // plan.FirstStart has the risk, because it knows what the volume holds
				add("does not see what "+other.Name+" writes to "+volume, false)
			case address != "":
				add("does not reach "+other.Name+" at "+address+", an address on a bridge", true)
			case s.NetworkMode == "bridge" && r.linksTo(s, other):
				add("has no link to "+other.Name, true)
			case r.usesOwnHost(s) && r.usesPortOf(s, other):
				add("does not find the ports of "+other.Name+" on its own host", true)
			case r.discovers(s, other):
				add("does not find "+other.Name+" through Docker's socket", true)
			}
		}
	}
	return needs
}

// sharedVolume describes a volume or a path on the host's own disk that s mounts and writer writes to, or returns "".
func (r *review) sharedVolume(s, writer *Service) string {
	for _, m := range s.Volumes {
		if m.Type == "bind" && writer.Wanted.OwnsData() && slices.Contains(slices.Collect(maps.Values(writer.Storage())), m.Source) && !s.Wanted.IsGlobal {
			return m.Source
		}
		volume := at(r.Project.Model, "volumes", m.Source)
		isLocal := slices.Contains([]string{"", "local"}, text(at(volume, "driver"))) && at(volume, "driver_opts") == nil && at(volume, "external") == nil
		if m.Type == "volume" && volume != nil && isLocal && slices.Contains(slices.Collect(maps.Values(writer.Storage())), text(at(volume, "name"))) {
			return "the volume " + m.Source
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

// usedAddress returns a fixed address that other has on a bridge, and that s is told to use, or "".
func (r *review) usedAddress(s, other *Service) string {
	for _, key := range common(r.networksOf(s, true), r.networksOf(other, true)) {
		address := other.Networks[key].IPv4
		isListed := func(entry string) bool { return entry == address || strings.HasSuffix(entry, "="+address) }
		listed := slices.Concat(entries(r.setting(s, "dns")), entries(r.setting(s, "extra_hosts")))
		if address != "" && (r.mentions(s, address) || slices.ContainsFunc(listed, isListed)) {
			return address
		}
	}
	return ""
}

func (r *review) linksTo(s, other *Service) bool {
	return slices.ContainsFunc(entries(r.setting(s, "links")), func(link string) bool { return strings.HasPrefix(link+":", other.Name+":") })
}

func (r *review) usesPortOf(s, other *Service) bool {
	_, isDependency := s.DependsOn[other.Name]
	for _, port := range other.WrittenPorts {
		if isDependency || r.mentions(s, port.Published) {
			return true
		}
	}
	return isDependency && other.NetworkMode == "host"
}

// proxies find their backends through Docker's socket, by a label or a variable.
var proxies = []struct{ image, setting, prefix string }{
	{"traefik", "labels", "traefik."},
	{"caddy-docker-proxy", "labels", "caddy"},
	{"nginx-proxy", "environment", "VIRTUAL_HOST="},
}

// discovers reports whether s is such a proxy, and other one of its backends.
func (r *review) discovers(s, other *Service) bool {
	for _, proxy := range proxies {
		if strings.HasPrefix(path.Base(s.Image), proxy.image) && r.usesDocker(s) && s.Labels["heddle.proxy"] == "" {
			return r.hasEntry(other, proxy.setting, proxy.prefix) && !r.hasEntry(other, "labels", "traefik.enable=false")
		}
	}
	return false
}

// hasEntry reports whether an entry of a setting has a prefix, also if only Swarm would apply it.
func (r *review) hasEntry(s *Service, setting, prefix string) bool {
	all := slices.Concat(entries(r.setting(s, setting)), entries(r.setting(s, "deploy."+setting)))
	return slices.ContainsFunc(all, func(entry string) bool { return strings.HasPrefix(entry, prefix) })
}

// joinPartners moves a service that has no host in common with a partner, unless something else places it.
func (r *review) joinPartners(s *Service, needs []need) {
	hosts, isApart := r.hosts, false
	for _, n := range needs {
		if n.service == s {
			hosts = common(hosts, r.proposed[n.partner])
			isApart = isApart || len(common(r.proposed[s], r.proposed[n.partner])) == 0
		}
	}
	isFree := len(s.DataHosts) == 0 && r.setting(s, "deploy.placement.constraints") == nil
	if isApart && isFree && len(hosts) > 0 {
		r.proposed[s] = hosts[:min(len(hosts), len(r.proposed[s]))]
	}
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
		r.report(r.riskIf(n.mayBeRisk && isNewlyApart(s, partner)), s.Name, "on %s, it %s; limit its x-heddle.hosts to the hosts of %s",
			overlay.Several(lacking), n.loss, partner.Name)
	case len(without(s.Hosts, r.proposed[partner])) > 0 && !r.hasPartner[s]:
		r.hasPartner[s] = true
		r.report(Note, s.Name, "it must run with %s on %s, because elsewhere it %s", partner.Name, overlay.Several(r.proposed[partner]), n.loss)
	}

	unseen := without(r.proposed[partner], r.proposed[s])
	if len(unseen) > 0 && len(lacking) < len(s.Hosts) && r.discovers(s, partner) && (s.IsSelected || partner.IsSelected) {
		r.report(Note, s.Name, "it sends no requests to %s on %s, because Docker's socket shows only one host; run it there too, or let it find its backends through heddle, as in docs/guide/ingress.md",
			partner.Name, overlay.Several(unseen))
	}
}

// isNewlyApart reports whether this rollout is the first to run s on a host without its partner.
func isNewlyApart(s, partner *Service) bool {
	lacking := without(s.Hosts, partner.Hosts)
	isApartAlready := !partner.isNew() && len(without(common(s.runningHosts(), lacking), partner.runningHosts())) > 0
	return len(lacking) > 0 && !isApartAlready && (len(common(s.NewHosts, lacking)) > 0 || len(partner.NewHosts) > 0)
}

package review

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/compose"
)

// This file compares the hosts of each service with what the file says about them in other ways.

// checkPlacement proposes the hosts on which everything takes effect, and reports why they differ from the file's.
func (r *review) checkPlacement() {
	r.proposed = map[*Service][]string{}
	for _, s := range r.services {
		r.proposed[s] = s.Hosts
	}
	for _, s := range r.selected() {
		r.checkConstraints(s)
	}

	needs := r.needs()
	r.follow(needs)
	for _, s := range r.selected() {
		if r.checkReplicas(s) {
			r.chooseOneHost(s, needs)
		}
	}
	r.follow(needs)

	// Once a file has any list, a service with data needs one of its own.
	namesHosts := r.NamesHosts || slices.ContainsFunc(r.services, r.isMoved)
	for _, s := range r.selected() {
		if _, isInherited := s.Service.Hosts(); namesHosts && isInherited && s.Wanted.OwnsData() && !s.Wanted.IsGlobal && len(s.Hosts) > 1 {
			r.pinned = append(r.pinned, s)
			r.chooseOneHost(s, needs)
		}
	}
	for _, s := range r.selected() {
		r.joinPartners(s, needs)
	}
	r.follow(needs)

	for _, n := range needs {
		r.reportNeed(n)
	}
	for _, s := range r.selected() {
		followsParent := s.OwnHosts == nil && len(s.Parents()) > 0 && slices.Equal(r.proposed[s], r.proposed[r.Services[s.Parents()[0].Name]])
		if slices.Contains(r.pinned, s) || r.isMoved(s) && !followsParent {
			r.edit(s.Fix("x-heddle.hosts", r.listFor(s)))
		}
	}
}

func (r *review) isMoved(s *Service) bool { return !slices.Equal(r.proposed[s], s.Hosts) }

func (r *review) listFor(s *Service) any {
	if s.OwnHosts != nil {
		return compose.Replace{Value: r.proposed[s]}
	}
	return r.proposed[s]
}

// narrow proposes fewer hosts for a service, unless that would take it from its data.
func (r *review) narrow(s *Service, hosts []string) {
	if s.IsSelected {
		r.proposed[s] = common(r.proposed[s], slices.Concat(preferring(r.proposed[s], hosts), s.DataHosts))
	}
}

// chooseOneHost prefers the hosts with the service's data, then its partners', and then one on which it runs.
func (r *review) chooseOneHost(s *Service, needs []need) {
	candidates := preferring(r.proposed[s], s.DataHosts)
	for _, n := range needs {
		if n.service == s || n.partner == s {
			candidates = preferring(preferring(candidates, r.proposed[n.service]), r.proposed[n.partner])
			candidates = preferring(candidates, slices.Concat(n.service.DataHosts, n.partner.DataHosts))
		}
	}
	r.narrow(s, preferring(candidates, s.runningHosts())[:1])
}

func (r *review) checkConstraints(s *Service) {
	var violators, violated []string
	for _, name := range s.Hosts {
		host, isKnown := r.Hosts[name]
		for _, constraint := range entries(r.setting(s, "deploy.placement.constraints")) {
			if isKnown && !host.satisfies(constraint) {
				violators, violated = append(violators, name), append(violated, strconv.Quote(constraint))
				break
			}
		}
	}
	if violators == nil {
		return
	}

	allowed := without(s.Hosts, violators)
	if s.OwnHosts != nil && len(allowed) == 0 { // its own list may contradict the constraint
		allowed = r.satisfying(s, r.hosts)
	}
	hasChoice := len(s.Hosts) > 1 || len(allowed) > 0
	r.report(r.riskIf(hasChoice && len(common(s.NewHosts, violators)) > 0), s.Name,
		"only Swarm applies the constraint %s, so it runs on %s; list its hosts in x-heddle%s",
		violated[0], overlay.Several(violators), removalFrom(common(violators, s.runningHosts())))

	switch {
	case len(allowed) == 0 || len(common(violators, s.DataHosts)) > 0:
		r.edit(s.Fix("deploy.placement.constraints", compose.Remove{}))
		r.narrow(s, preferring(preferring(s.Hosts, s.DataHosts), s.runningHosts())[:1])
	case len(common(allowed, s.Hosts)) == 0:
		r.proposed[s] = allowed[:1]
	default:
		r.narrow(s, allowed)
	}
}

func (r *review) satisfying(s *Service, hosts []string) []string {
	constraints := entries(r.setting(s, "deploy.placement.constraints"))
	return slices.DeleteFunc(slices.Clone(hosts), func(name string) bool {
		host, isKnown := r.Hosts[name]
		return !isKnown || slices.ContainsFunc(constraints, func(c string) bool { return !host.satisfies(c) })
	})
}

// removalFrom completes a remedy, because a rollout leaves the containers on other hosts alone.
func removalFrom(hosts []string) string {
	if len(hosts) == 0 {
		return ""
	}
	return ", and then remove its containers from the hosts that it has left"
}

// satisfies evaluates a constraint as Swarm does: it ignores the case of values, and a missing attribute equals none.
func (h Host) satisfies(constraint string) bool {
	for _, operator := range []string{"==", "!="} {
		if key, value, found := strings.Cut(constraint, operator); found {
			isEqual := slices.ContainsFunc(h.Attributes[strings.ToLower(strings.TrimSpace(key))], func(actual string) bool {
				return strings.EqualFold(actual, strings.TrimSpace(value))
			})
			return isEqual == (operator == "==")
		}
	}
	return false
}

// checkReplicas reports a number that Swarm applies to the cluster, and whether the service belongs on one host.
func (r *review) checkReplicas(s *Service) (isSingleton bool) {
	hosts, replicas := r.proposed[s], s.Replicas()
	limit, _ := strconv.Atoi(text(r.setting(s, "deploy.placement.max_replicas_per_node")))
	severity := r.riskIf(len(s.NewHosts) > 0 && len(s.runningHosts()) < 2)

	if address := r.fixedAddress(s); address != "" && len(hosts) > 1 {
		r.report(severity, s.Name, "only one container can have %s, but it runs on %s; give it one host in x-heddle", address, overlay.Several(hosts))
		return true
	}

	mode := text(r.setting(s, "deploy.mode"))
	hasCount := s.Deploy.Replicas != nil || mode == "replicated-job"
	_, isInherited := s.Service.Hosts()
	hasSwarmsDefault := r.isForSwarm && isInherited && !s.Wanted.IsJob && len(s.Parents()) == 0
	isPerHost := s.Scale != nil || strings.HasPrefix(mode, "global") || !hasCount && !hasSwarmsDefault
	isFrontend := len(s.WrittenPorts) > 0 || r.hasEntry(s, "labels", "traefik.") // unlike a cache or a cron job, it is meant to spread
	perHost := replicas
	if r.isForSwarm && len(s.Containers) == 0 {
		perHost = (replicas + len(hosts) - 1) / max(1, len(hosts))
	}

	switch {
	case limit > 0 && replicas > limit:
		r.report(r.riskIf(s.isNew()), s.Name, "only Swarm applies max_replicas_per_node, so each host runs %d containers; set `scale` to the number for one host", replicas)
		r.setScale(s, min(perHost, limit))
	case isPerHost || len(hosts) < 2:
	case hasCount && replicas == 1 && isInherited:
		if !r.isWrittenForSwarm("replicated") { // to Compose, that mode and number are the defaults
			severity = Note
		}
		r.report(severity, s.Name, "one replica means one on each of %s; give it one host in x-heddle%s, or write `scale: 1` if you intend that",
			overlay.Several(hosts), removalFrom(s.runningHosts()[min(1, len(s.runningHosts())):]))
		return true
	case s.Wanted.OwnsData() && isInherited && r.NamesHosts: // it gets one host anyway
	case !hasCount && !isFrontend && len(s.runningHosts()) < 2: // no risk, because the file does not say so
		r.report(Note, s.Name, "Swarm would run one container, but each of %s runs one; give it one host in x-heddle, or write `scale: 1` if you intend that",
			overlay.Several(hosts))
		return true
	default:
		r.report(Note, s.Name, "Swarm would run %d in all, but each of %s runs that many; set `scale` to the number for one host", replicas, overlay.Several(hosts))
		r.setScale(s, perHost)
	}
	return false
}

// setScale replaces Swarm's number with Compose's, because Compose refuses two that differ.
func (r *review) setScale(s *Service, scale int) {
	var value any = scale
	if variable, isText := at(r.Uninterpolated(), "services", s.Name, "deploy", "replicas").(string); isText && scale == s.Replicas() {
		value = variable
	}
	r.edit(s.Fix("scale", value))
	if s.Deploy.Replicas != nil {
		r.edit(s.Fix("deploy.replicas", compose.Remove{}))
	}
}

// fixedAddress returns an address that the service has in a network that spans hosts, or "".
func (r *review) fixedAddress(s *Service) string {
	for _, key := range r.networksOf(s, false) {
		if a := s.Networks[key]; cmp.Or(a.IPv4, a.IPv6, a.MAC, s.MAC) != "" {
			return "the address " + cmp.Or(a.IPv4, a.IPv6, a.MAC, s.MAC)
		}
	}
	return ""
}

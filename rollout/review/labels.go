package review

import (
	"regexp"
	"slices"
)

// This file finds the labels that only Swarm would show to a proxy.

// swarmProvider matches the flags with which Traefik 2 and 3 ask Swarm for labels.
var swarmProvider = regexp.MustCompile(`(?i)--providers\.(swarm\b|docker\.swarmmode(=true|$|\s))`)

// toDockerProvider turns those flags into the ones for containers.
var toDockerProvider = []struct {
	pattern     *regexp.Regexp
	replacement string
}{
	{regexp.MustCompile(`(?i)--providers\.docker\.swarmmode(=true)?(\s|$)`), "--providers.docker=true$2"},
	{regexp.MustCompile(`(?i)--providers\.swarm\.refreshseconds=\S*`), "--providers.docker=true"},
	{regexp.MustCompile(`(?i)--providers\.swarm\b`), "--providers.docker"},
}

func (r *review) checkLabels() {
	for _, s := range r.selected() {
		r.checkServiceLabels(s)
		r.checkProvider(s)
	}
}

func (r *review) checkServiceLabels(s *Service) {
	labels, _ := r.setting(s, "deploy.labels").(map[string]any)
	isAnyLost, wasAnyInUse := false, false
	for key := range labels {
		if _, isKept := s.Labels[key]; !isKept {
			isAnyLost = true
			wasAnyInUse = wasAnyInUse || slices.ContainsFunc(s.Containers, func(c Container) bool { return slices.Contains(c.LostLabels, key) })
		}
	}
	if isAnyLost && r.Stack == nil {
		r.proposeSwitch(r.riskIf(s.isNew() || wasAnyInUse), s.Name, "only Swarm applies deploy.labels, so no container gets them")
	}
}

func (r *review) checkProvider(s *Service) {
	lacksSwarm := slices.ContainsFunc(s.Hosts, func(h string) bool { return r.Hosts[h].LacksSwarm })
	if !lacksSwarm || !slices.ContainsFunc(entries(r.setting(s, "command")), swarmProvider.MatchString) {
		return
	}
	r.report(r.riskIf(s.isNew()), s.Name, "Traefik's Swarm provider finds no services outside a swarm; use its Docker provider")

	written := r.written(s, "command")
	if written == nil {
		return
	}
	command := entries(written)
	for i := range command {
		for _, rule := range toDockerProvider {
			command[i] = rule.pattern.ReplaceAllString(command[i], rule.replacement)
		}
	}
	if _, isLine := written.(string); isLine {
		r.edit(s.Fix("command", command[0]))
	} else {
		r.edit(s.Fix("command", command))
	}
}

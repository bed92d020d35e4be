package review

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/rollout/compose"
)

// This file reads Compose's model.

// at returns the value at a path of keys, or nil.
func at(value any, path ...string) any {
	for _, key := range path {
		mapping, _ := value.(map[string]any)
		value = mapping[key]
	}
	return value
}

// setting returns the value of one of a service's keys, given as a path such as deploy.mode.
func (r *review) setting(s *Service, key string) any {
	return at(at(r.Project.Model, "services", s.Name), strings.Split(key, ".")...)
}

// entries returns a list's elements, a mapping's entries as KEY=VALUE, or a single value.
func entries(value any) (all []string) {
	switch v := value.(type) {
	case nil:
	case []any:
		for _, element := range v {
			all = append(all, text(element))
		}
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(v)) {
			all = append(all, key+"="+text(v[key]))
		}
	default:
		all = []string{text(v)}
	}
	return all
}

func text(value any) string {
	switch v := value.(type) {
	case nil:
		return ""
	case float64: // as JSON has every number
		return strings.TrimSuffix(strings.TrimRight(fmt.Sprintf("%f", v), "0"), ".")
	}
	return fmt.Sprint(value)
}

// written returns a service's setting as an edit may repeat it, or nil. The value of a variable may be a secret, so
// without the uninterpolated model, each part must be in a file as it is.
func (r *review) written(s *Service, key string) any {
	if value := at(at(r.Uninterpolated(), "services", s.Name), strings.Split(key, ".")...); value != nil {
		return value
	}
	var escaped []any
	for _, entry := range entries(r.setting(s, key)) {
		name, value, _ := strings.Cut(compose.Literal(entry), "=")
		if !r.Project.HasText(name) || !r.Project.HasText(value) {
			return nil
		}
		escaped = append(escaped, compose.Literal(entry))
	}
	return escaped
}

var hostNames = regexp.MustCompile(`[\w.-]+`)

// mentions reports whether a service's command or environment has one of the names.
func (r *review) mentions(s *Service, names ...string) bool {
	if r.words[s] == nil {
		r.words[s] = map[string]bool{}
		for _, key := range []string{"command", "entrypoint", "environment"} {
			for _, word := range hostNames.FindAllString(strings.Join(entries(r.setting(s, key)), " "), -1) {
				r.words[s][word] = true
			}
		}
	}
	return slices.ContainsFunc(names, func(name string) bool { return r.words[s][name] })
}

// isWrittenForSwarm reports whether the file has a sign of Swarm, other than the values to ignore. Projects for
// Compose have `mode: global` too, which they copy with an agent's definition.
func (r *review) isWrittenForSwarm(ignored ...string) bool {
	networks, _ := r.Project.Written["networks"].(map[string]any)
	for _, n := range networks {
		if at(n, "driver") == "overlay" {
			return true
		}
	}
	return slices.ContainsFunc(r.services, func(s *Service) bool {
		return slices.ContainsFunc([]string{"placement", "mode", "labels", "endpoint_mode"}, func(key string) bool {
			return len(without(entries(r.setting(s, "deploy."+key)), append(ignored, "global"))) > 0
		})
	})
}

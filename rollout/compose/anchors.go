package compose

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/heddle-net/heddle/internal/spelling"
)

// This file tells a mistake in x-heddle from a file that uses the name for settings of its own.

// isForeign reports whether the x-heddle of a service, or for "" of the project, is not meant for heddle.
func (p *Project) isForeign(service string, e extension) bool {
	keys := slices.Collect(maps.Keys(e.settings()))
	if slices.ContainsFunc(keys, p.isMeantForHeddle) {
		return false
	}

	// A key such as node.group is a label if the project uses it as one, and otherwise an attempt at a constraint.
	isConstraint := slices.ContainsFunc(keys, func(key string) bool { return strings.HasPrefix(strings.ToLower(key), "node.") && !p.uses(key) })
	if slices.ContainsFunc(p.Files, func(f Source) bool { return f.definesAnchor(service, keys) }) {
		if isConstraint { // a service of another profile may use it
			p.warnAboutNoHosts(service)
		}
		return true
	}
	if isConstraint {
		return false
	}

	isComposes := slices.ContainsFunc(keys, func(key string) bool {
		return slices.Contains([]string{"driver", "driver_opts", "external", "labels", "networks", "deploy"}, key)
	})
	// It may be an anchor in a file that only Compose has read: a pipe, or one from `include` or `extends`.
	if !slices.ContainsFunc(p.Files, func(f Source) bool { return f.hasExtension(service) }) {
		return isComposes || slices.ContainsFunc(keys, func(key string) bool { return strings.Contains(key, ".") })
	}
	if isComposes { // every release has accepted these
		p.warnAboutNoHosts(service)
	}
	return isComposes
}

func (p *Project) warnAboutNoHosts(service string) {
	p.Warnings = append(p.Warnings, "the x-heddle of "+cmp.Or(service, "the project")+" has no effect, because it has no hosts; move its keys out of it")
}

func (p *Project) isMeantForHeddle(key string) bool {
	lower := strings.ToLower(key)
	return spelling.IsTypo(lower, "hosts") || spelling.IsTypo(lower, "rerun") || (lower == "node" || lower == "nodes") && !p.uses(key)
}

// uses reports whether a key is in one of the mappings of a service, a network or a volume, such as its labels.
func (p *Project) uses(key string) bool {
	var has func(value any, depth int) bool
	has = func(value any, depth int) bool {
		const settingsDepth = 2 // below a section and a name
		mapping, _ := value.(map[string]any)
		for k, inner := range mapping {
			if depth > settingsDepth && k == key || k != "x-heddle" && has(inner, depth+1) {
				return true
			}
		}
		return false
	}
	return has(p.Model, 0)
}

// definesAnchor reports whether the file has a YAML anchor in the project's x-heddle, or else in a service's with
// the same keys, which others may have through `extends`.
func (f Source) definesAnchor(service string, keys []string) bool {
	for _, document := range f.documents {
		if service == "" && hasAnchor(&document.Top.Value) {
			return true
		}
		for _, s := range document.Services {
			hasSameKeys := slices.Equal(slices.Sorted(maps.Keys(s.Own.settings())), slices.Sorted(slices.Values(keys)))
			if service != "" && hasSameKeys && hasAnchor(&s.Own.Value) {
				return true
			}
		}
	}
	return false
}

func (f Source) hasExtension(service string) bool {
	return slices.ContainsFunc(f.documents, func(document extensions) bool { return document.of(service).Value.Kind != 0 })
}

func hasAnchor(n *yaml.Node) bool { return n.Anchor != "" || slices.ContainsFunc(n.Content, hasAnchor) }

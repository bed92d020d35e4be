// Package hook decides when the Raft leader runs the operator's hooks, with which arguments, and what a drain
// has to wait for. It does no I/O. See docs/guide/hooks.md.
package hook

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

var (
	// ValidName excludes dots, so that a backup or a configuration file beside a hook never runs.
	ValidName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_-]{0,63}$`)
	// A value is neither an option nor special to a shell, in case a hook does not quote it.
	validValue = regexp.MustCompile(`^[A-Za-z0-9.:,_][A-Za-z0-9.:,_-]*$`)
)

// Labels returns the valid values in a node's labels by hook, and the keys of its other hook labels. They are
// checked on use, because an older manager accepts any label.
func Labels(labels map[string]string) (values map[string]string, invalid []string) {
	values = map[string]string{}
	for key, value := range labels {
		if name, isHook := strings.CutPrefix(key, overlay.LabelHook); isHook && ValidName.MatchString(name) && validValue.MatchString(value) {
			values[name] = value
		} else if isHook {
			invalid = append(invalid, key)
		}
	}
	return values, invalid
}

// Arguments returns the values of the nodes that serve according to the leader's list, or nil until it has decided.
func Arguments(name string, nodes []overlay.NodeRow) ([]string, error) {
	serving := targets{}
	for _, n := range nodes {
		if values, _ := Labels(n.Labels); n.Hooks[name].Undecided {
			return nil, nil
		} else if n.Hooks[name].Serves && values[name] != "" {
			serving[n.ID] = values[name]
		}
	}
	if len(serving) == 0 {
		return nil, overlay.Errorf(overlay.Invalid,
			"cannot run hook %s: no node with its label serves; check `heddle node ls`, or run `heddle node update NODE --label-add heddle.hook.%[1]s=VALUE`", name)
	}
	return serving.values(), nil
}

// Wait returns what the hooks add to the drain or activation of a node. nodes is the leader's list, or nil.
func Wait(self overlay.Node, nodes []overlay.NodeRow) (wait overlay.Maintenance) {
	i := slices.IndexFunc(nodes, func(n overlay.NodeRow) bool { return n.ID == self.ID })
	if i < 0 {
		return overlay.Maintenance{Pending: []string{"the Raft leader to report on the hooks"}}
	}
	isDrain, verb := self.Availability == overlay.Drain, "announce"
	if isDrain {
		verb = "withdraw"
	}

	values, _ := Labels(nodes[i].Labels)
	for _, name := range slices.Sorted(maps.Keys(values)) {
		h, isKnown := nodes[i].Hooks[name]
		step := fmt.Sprintf("hook %s to %s %s", name, verb, self.Name)
		switch serves := func(n overlay.NodeRow) bool { return n.Hooks[name].Serves }; {
		case !isKnown:
			wait.Warnings = append(wait.Warnings, "not waiting for "+step+", because the leader's version runs no hooks; upgrade the managers")
		case h.Undecided:
			wait.Pending, wait.AwaitsHook = append(wait.Pending, step), true
		case isDrain && h.Withdrawn && h.Cached:
			wait.Pending, wait.AwaitsHook = append(wait.Pending, fmt.Sprintf("DNS caches to expire (%.0fs after hook %s)", cacheTime.Seconds(), name)), true
		case isDrain && h.Withdrawn, !isDrain && !h.Announced.IsZero():
		case isDrain && !slices.ContainsFunc(nodes, serves):
			wait.Warnings = append(wait.Warnings, "not waiting for "+step+", because no other node serves; label or activate another one, or visitors fail while that host is down")
		case h.Failing:
			wait.Pending = append(wait.Pending, step+" (it fails; see `heddle status` on the leader)")
		default:
			wait.Pending, wait.AwaitsHook = append(wait.Pending, step), true
		}
	}
	return wait
}

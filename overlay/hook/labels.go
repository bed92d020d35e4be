// Package hook decides when the Raft leader runs the operator's hooks, with which arguments, and what a drain
// has to wait for. It does no I/O. See docs/guide/hooks.md.
package hook

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

var (
	// A name has no dot, so that a backup or a configuration file beside a hook never runs.
	validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_-]{0,63}$`)
	// A value is neither an option nor special to a shell, in case a hook does not quote it.
	validValue = regexp.MustCompile(`^[A-Za-z0-9.:,_][A-Za-z0-9.:,_-]*$`)
)

// IsName reports whether a hook may have this name.
func IsName(name string) bool { return validName.MatchString(name) }

// Labels returns a node's valid values by hook, and a problem for each of its other hook labels. They are
// checked on use, because an older manager accepts any label.
func Labels(n overlay.Node) (values map[string]string, invalid []problem.Problem) {
	values = map[string]string{}
	for key, value := range n.Labels {
		name, isHook := strings.CutPrefix(key, overlay.LabelHook)
		switch {
		case !isHook:
		case !IsName(name):
			invalid = append(invalid, problem.New(problem.InvalidLabel, problem.Node(n.Name),
				"invalid hook name in label %q of node %s", key, n.Name).
				Fix("use up to 64 letters, digits, _ and -, and run `heddle node update %s --label-rm %s`", n.Name, key))
		case !validValue.MatchString(value):
			invalid = append(invalid, problem.New(problem.InvalidLabel, problem.Node(n.Name),
				"invalid value %q in label %s, so node %s is not announced", value, key, n.Name).
				Fix("use only letters, digits and .:,_- without a leading dash, as in `heddle node update %s --label-add %s=192.0.2.1`", n.Name, key))
		default:
			values[name] = value
		}
	}
	slices.SortFunc(invalid, func(a, b problem.Problem) int { return strings.Compare(a.Text, b.Text) })
	return values, invalid
}

// targets has the label value of each node that serves.
type targets map[overlay.NodeID]string

// values returns a hook's arguments. Nodes behind one address share a value.
func (t targets) values() []string { return slices.Compact(slices.Sorted(maps.Values(t))) }

package containerengine

import (
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

func TestWarningsFollowTheLatestDefinition(t *testing.T) {
	ignoring := func(name, list string) (n overlay.Network) {
		n.Name, n.Labels = name, map[string]string{docker.LabelIgnoredOptions: list}
		return n
	}
	for _, c := range []struct{ existing, requested, want string }{
		{"", "foo", "foo"}, {"foo", "", ""}, {"foo", "foo", "foo"}, {"bridge.name", "", "bridge.name"},
	} {
		existing := ignoring("app", c.existing)
		update := overlay.NetworkUpdate{Labels: map[string]string{}}
		changed := takeIgnoredOptions(&update, ignoring("docker-1", c.requested), existing)
		labels, err := overlay.Relabelled(existing.Labels, update.DropLabels, update.Labels)
		if got := labels[docker.LabelIgnoredOptions]; err != nil || got != c.want || changed != (got != c.existing) {
			t.Errorf("%+v: got %q, %v; changed: %t", c, got, err, changed)
		}
	}
}

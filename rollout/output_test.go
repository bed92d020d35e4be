package rollout

import (
	"errors"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/compose"
)

func TestMergeHosts(t *testing.T) {
	lines := []string{
		"plan: web on n1: create", "n1: web: cannot mount a", "n1: web: cannot mount b", "db: note: a", "web: note: a",
		"plan: web on n2: create", "n2: web: cannot mount a", "n2: db: cannot mount b",
	}
	want := []string{"plan: web on n1, n2: create", "n1, n2: web: cannot mount a", lines[2], lines[3], lines[4], "", "", lines[7]}
	isHost := map[string]bool{"n1": true, "n2": true}
	if got := merge(lines, lineOfHost, isHost, always); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := merge(lines, lineOfHost, isHost, isRemark); !slices.Equal(got, lines) {
		t.Errorf("got %q, want no change", got)
	}
}

func TestMergeErrorsKeepsEdits(t *testing.T) {
	r := &rollout{hosts: []*host{{status: overlay.Status{Name: "n1"}}, {status: overlay.Status{Name: "n2"}}}}
	r.placements = map[string]placement{"a": {}, "b": {}}
	refusal := &Refusal{errors.New("b: no"), []compose.Fix{{Path: []string{"a"}, Value: "b"}}}
	err := r.mergeErrors(errors.Join(
		r.hosts[0].wrap(errors.New("a: no")), r.hosts[1].wrap(errors.New("a: no")),
		r.hosts[0].wrap(errors.New("b: no")), errors.Join(nil, r.hosts[1].wrap(refusal))))
	if err.Error() != "n1, n2: a, b: no" || !slices.Contains(LinesToAdd(err), "a: b") || r.mergeErrors(nil) != nil {
		t.Errorf("got %q and %q", err, LinesToAdd(err))
	}
}

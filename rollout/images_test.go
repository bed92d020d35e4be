package rollout

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/rollout/plan"
)

func TestIsStillPrevious(t *testing.T) {
	for running, want := range map[string]bool{
		"web=held": true, "web=held web=current": true, "web=current": false, "worker=held web=current": false,
	} {
		var containers []listedContainer
		for entry := range strings.FieldsSeq(running) {
			name, image, _ := strings.Cut(entry, "=")
			containers = append(containers, listedContainer{ImageID: image, State: plan.Running, Labels: map[string]string{composelabel.Service: name}})
		}
		if got := isStillPrevious("held", "current", containers); got != want {
			t.Errorf("with %s: got %t, want %t", running, got, want)
		}
	}
}

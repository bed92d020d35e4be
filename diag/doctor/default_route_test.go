//go:build linux

package doctor

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// Scripts on isolated sites expect no warning.
func TestMissingDefaultRouteIsANote(t *testing.T) {
	got := defaultRoute(Workloads{WithoutExit: []string{"shop"}})
	if len(got) != 1 || got[0].Verdict != overlay.Good || !strings.Contains(got[0].Found, "no default route, so the workloads of network shop") {
		t.Errorf("got %+v, want one note", got)
	}
	if got := defaultRoute(Workloads{}); len(got) != 0 {
		t.Errorf("got %+v for a host with a route", got)
	}
}

//go:build linux

package security

import (
	"errors"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

// Raft replays its own changes after a restart, but not those of tags.
func TestAuditEventsSurviveAKill(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.Heddle(h, "network", "create", "app")
	env.Attach(h, "web", "app")
	env.Heddle(h, "endpoint", "update", "web", "--tag-add", "quarantine")
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	env.Heddle(h, "service", "create", "shop", "--network", "app") // it follows the replay

	events := []string{"events", "--since", "1h", "--until", "0s", "--filter", "kind=audit"}
	got := env.Heddle(h, events...)
	for _, operation := range []string{"init", "create-network", "update-tags", "create-service"} {
		if n := strings.Count(got, "operation="+operation+","); n != 1 {
			t.Errorf("got %d events for %s, want 1:\n%s", n, operation, got)
		}
	}

	env.Heddle(h, "leave", "--force")
	if err := errors.Join(h.StopDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	if got := env.Heddle(h, events...); got != "" {
		t.Errorf("audit events remain after leave:\n%s", got)
	}
}

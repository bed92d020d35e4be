//go:build linux

package e2e

import (
	"errors"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// Raft replays its own changes after a restart, but not those of tags.
func TestAuditEventsSurviveAKill(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.heddle(h, "network", "create", "app")
	env.attach(h, "web", "app")
	env.heddle(h, "endpoint", "update", "web", "--tag-add", "quarantine")
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	env.heddle(h, "service", "create", "shop", "--network", "app") // it follows the replay

	events := []string{"events", "--since", "1h", "--until", "0s", "--filter", "kind=audit"}
	got := env.heddle(h, events...)
	for _, operation := range []string{"init", "create-network", "update-tags", "create-service"} {
		if n := strings.Count(got, "operation="+operation+","); n != 1 {
			t.Errorf("got %d events for %s, want 1:\n%s", n, operation, got)
		}
	}

	env.heddle(h, "leave", "--force")
	if err := errors.Join(h.StopDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	if got := env.heddle(h, events...); got != "" {
		t.Errorf("audit events remain after leave:\n%s", got)
	}
}

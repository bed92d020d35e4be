//go:build linux

package upgrades

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/released"
)

// A restriction succeeds among older daemons, and says which of them could not confirm it.
func TestRestrictionsAmongOlderNodes(t *testing.T) {
	harness.Parallel(t)
	old := filepath.Dir(harness.BuildCommit(t, released.Level11))
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2, Lab: lab.Config{Bin: old}})
	manager, worker, oldWorker := env.Host(1), env.Host(2), env.Host(3)
	env.Heddle(manager, "network", "create", "blue")

	upgrade := func(h *lab.Host) {
		env.InstallThisBuild(h)
		env.RestartDaemon(h)
		env.AwaitPeerState(manager, oldWorker, "alive")
	}
	remove := func(h *lab.Host) (stderr string) {
		env.Heddle(manager, "service", "create", "web", "--network", "blue", "-p", "8080:80")
		return env.Stdout(h, h.Program("heddle")+" service rm web 2>&1 >/dev/null") // PATH has the older client
	}

	upgrade(worker)
	if out := remove(worker); !strings.Contains(out, "no node has confirmed it: a manager runs an older version") {
		t.Errorf("with an older manager, service rm printed %q", out)
	}
	upgrade(manager)
	if out := remove(worker); !strings.Contains(out, "n3 did not confirm") || !strings.Contains(out, "older version") {
		t.Errorf("with an older worker, service rm printed %q", out)
	}
	if out := remove(oldWorker); out != "" {
		t.Errorf("on an older worker, service rm printed %q", out)
	}
	upgrade(oldWorker)
}

//go:build linux

package faults

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

func TestRestoreKeepsRejoinedWorker(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2})
	m, other, rejoined := env.Host(1), env.Host(2), env.Host(3)
	env.Heddle(m, "network", "create", "net")
	env.Attach(other, "client", "net")
	env.Heddle(rejoined, "attach", "old", "--network", "net")
	token := env.Heddle(m, "token", "create", "worker", "-q")
	env.Heddle(m, "backup", "/run/cluster", "--plain")

	env.Sh(rejoined, "heddle detach old && heddle leave")
	env.Must(env.Join(t.Context(), rejoined, token))
	server := env.Attach(rejoined, "server", "net")
	env.CheckReachable(other, "client", server)

	env.StopDaemons(m)
	env.Sh(m, "rm -r /var/lib/heddle/*")
	env.StartDaemons(m)
	output := env.Stdout(m, "heddle restore /run/cluster --yes && rm /run/cluster")
	if strings.Contains(output, "Lost:") || strings.Contains(output, rejoined.Name()+": unreachable") {
		t.Errorf("restore printed:\n%s", output)
	}
	env.Heddle(m, "node", "inspect", rejoined.Name())
	for _, h := range env.Workers() { // they first adopt the gossip key from the backup
		env.AwaitPeerState(m, h, "alive")
		env.AwaitPeerState(h, m, "alive")
	}
	env.Attach(m, "late", "net")
	env.CheckReachable(m, "late", server)
}

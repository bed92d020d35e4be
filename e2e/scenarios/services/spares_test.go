//go:build linux

package services

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

// A backend is a spare only if it listens and can be reached, also on a node of the latest release.
func TestOnlyRealSparesCount(t *testing.T) {
	harness.Parallel(t)
	hosts := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 3})
	m, a, b, old := hosts.Host(1), hosts.Host(2), hosts.Host(3), hosts.Host(4)
	hosts.Must(old.StopDaemon())
	old.Install(harness.Release(t))
	hosts.Must(old.StartDaemon())
	hosts.MarkModified(old)
	hosts.Must(hosts.Form(t.Context()))

	env := maintenanceEnv{DockerEnv: harness.DockerEnv{Env: hosts}}
	const drain = "node drain --if-redundant --timeout 0"
	env.Sh(m, "heddle network create shop && heddle service create store --network shop --port 80")
	env.Sh(b, "nft 'table inet wall { chain in { type filter hook input priority 0; udp dport 4789 drop; }; }'")
	env.Attach(a, "w2", "shop", "--service", "store")
	env.Attach(b, "w3", "shop", "--service", "store")
	env.Attach(old, "w4", "shop", "--service", "store")
	env.ServeIn(a, "w2")
	env.expect(a, drain, "w3 does not listen on port 80/tcp", "w4 does not listen on port 80/tcp", "exit 1")

	env.ServeIn(b, "w3")
	env.expect(a, drain, "w3 on n3 is only a last resort for n2: no reply through VXLAN", "exit 1")

	env.ServeIn(old, "w4")
	env.expect(a, drain, "exit 0")
	env.expect(a, "node activate", "exit 0")

	env.Heddle(m, "node", "update", old.Name(), "--availability", "drain")
	env.Sh(b, "nft delete table inet wall")
	env.AwaitShell(a, "heddle "+drain)
}

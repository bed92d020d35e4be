//go:build linux

package upgrades

import (
	"context"
	"path/filepath"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/released"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A list of ingress nodes is refused while any node would ignore it. An old worker that joins later opens
// no port, and its daemon cannot drop the list unnoticed.
//
//heddle:tier release
func TestIngressNodesInMixedCluster(t *testing.T) {
	harness.Parallel(t)
	old := harness.BuildCommit(t, released.BeforeIngressNodes)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1, Lab: lab.Config{Bin: filepath.Dir(old)}})
	m, worker, late := env.Host(1), env.Host(2), env.Host(3)
	upgrade := func(h *lab.Host) {
		env.InstallThisBuild(h)
		env.RestartWithFlags(h)
	}
	setList := []string{"service", "update", "web", "--ingress-node", "n1"}
	env.Heddle(m, "network", "create", "blue")
	env.Heddle(m, "service", "create", "web", "--network", "blue", "-p", "8080:80")
	env.Heddle(m, "attach", "web", "--network", "blue", "--service", "web")

	upgrade(worker)
	env.HeddleFails(worker, 1, []string{"feature level 13", "n1"}, setList...)
	env.StopDaemons(worker)
	worker.Install(old)
	env.StartDaemons(worker)

	upgrade(m)
	env.WaitForOutput(m, []string{"status", "--format", "{{.Level}}"}, "13")
	env.WaitForOutput(m, []string{"node", "ls", "--filter", "name=n2", "--format", "{{.Level}}"}, "12")
	env.HeddleFails(m, 1, []string{"feature level 13", "upgrade heddle on n2 .*supports level 12"}, setList...)

	upgrade(worker)
	env.WaitFor(testenv.Timeout, "the list is accepted", func(ctx context.Context) error {
		_, err := env.Do(ctx, m, setList...)
		return err
	})

	env.Must(env.Join(t.Context(), late, env.Heddle(m, "token", "create", "worker", "-q")))
	env.AwaitProblem(m, "ignores --ingress-node", true)
	env.HeddleFails(late, 1, []string{"uses --ingress-node", "upgrade it"}, "attach", "db", "--network", "blue")
	env.WaitForOutput(m, []string{"network", "inspect", "blue", "--format", "{{range .Participants}}{{.Name}}{{end}}"}, "n1")

	env.WriteFile(late, "/run/web.toml", "[[service]]\nname = 'web'\nnetwork = 'blue'\npublish = '8080:80'\n")
	env.InstallThisBuild(late) // the daemon is still the old one
	env.HeddleFails(late, 1, []string{"does not support --ingress-node"}, setList...)
	env.HeddleFails(late, 1, []string{"omits the key ingress-node"}, "export")
	env.HeddleFails(late, 1, []string{"omits the key ingress-node"}, "apply", "/run/web.toml")

	env.Sh(late, "rm /run/web.toml")
	env.RestartWithFlags(late)
	env.AwaitProblem(m, "ignores --ingress-node", false)
}

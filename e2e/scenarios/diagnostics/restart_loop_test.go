//go:build linux

package diagnostics

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// checkBatchWorkers runs a worker that exits with 0, beside containers that differ from it in one respect.
func checkBatchWorkers(env harness.Env, h *lab.Host, engine string) {
	env.Heddle(h, "service", "create", "web", "--network", "shop", "--selector", "app=web")
	run := engine + " run -d --restart always --network shop --name "
	env.Sh(h, run+"worker busybox sleep 1")
	defer env.Sh(h, engine+" rm -f worker failing backend published")
	env.Sh(h, run+"failing busybox sh -c 'sleep 1; exit 1' && "+
		run+"backend --label app=web busybox sleep 1 && "+
		run+"published -p 8080:80 busybox sleep 1")

	env.AwaitShell(h, "test $("+engine+" inspect -f '{{.RestartCount}}' worker) -ge 5")
	for _, name := range []string{"failing", "backend", "published"} {
		env.AwaitShell(h, "heddle status >>/run/reported && grep -q 'container "+name+" keeps exiting' /run/reported")
	}
	env.Sh(h, "! grep 'container worker keeps exiting' /run/reported")
}

//heddle:tier ci engines
func TestBatchWorkerIsNoRestartLoop(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.Heddle(h, "network", "create", "shop")
	env.StartEngines(env.Hosts()).AwaitDockerNetworks(h, "shop")
	checkBatchWorkers(env, h, "docker")
}

//heddle:tier release
func TestPodmanBatchWorkerIsNoRestartLoop(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.Heddle(h, "network", "create", "shop")
	env.PrepareForRuntimes(h)
	env.UsePodman(h, "netavark")
	env.Sh(h, "mkdir -p /run/podman && heddle podman install && podman network create -d heddle shop")
	service, err := h.Start(lab.Command{Args: []string{"podman", "system", "service", "-t", "0", "unix:///run/podman/podman.sock"}})
	env.Must(err)
	defer func() { _ = service.Kill(); <-service.Done() }()
	checkBatchWorkers(env, h, "podman")
}

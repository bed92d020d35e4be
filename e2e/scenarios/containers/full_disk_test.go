//go:build linux

package containers

import (
	"fmt"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

// Workloads of every kind restart while their node's disk is full, and then while it is read-only.
// Another node sees only their current endpoints.
//
//heddle:tier ci engines
func TestRestartsWithoutDisk(t *testing.T) {
	harness.Parallel(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, h := hosts.Host(1), hosts.Host(2)
	hosts.StopDaemons(h)
	hosts.Must(h.UseSmallDisk(t.Context()))
	hosts.Sh(h, "mkdir /var/lib/heddle/docker && mount -t tmpfs docker /var/lib/heddle/docker")
	hosts.StartDaemons(h)

	env := hosts.StartEngines(hosts.Workers())
	env.CreateSharedNetwork("app")
	env.PrepareForRuntimes(h)
	env.UsePodman(h, "cni")
	env.Attach(m, "client", "app")
	env.Attach(h, "unit", "app")
	web := env.RunContainer(h, "web", "app", "--restart", "always", "-p", "8080:80")
	env.Sh(h, "heddle cni install --network app && podman run -d --name job --network app busybox sleep 1000")

	restartAll := func() {
		t.Helper()
		const list = "heddle endpoint ls --format '{{.Name}} {{.ID}}' | grep -E '^(web|job|unit) '"
		env.AwaitShell(m, list+" > /run/lab/old && test $(wc -l < /run/lab/old) = 3")
		env.Heddle(h, "detach", "unit")
		env.Must(h.KillDaemon())
		env.StartDaemons(h)
		if e := env.Endpoint(h, "unit"); e.Name != "" {
			t.Fatalf("a detached workload is back: %+v", e)
		}

		env.CheckReachable(m, "client", env.Attach(h, "unit", "app"))
		env.Sh(h, "kill -9 $(docker inspect -f '{{.State.Pid}}' web) && podman stop -t 0 job && podman start job")
		env.AwaitShell(m, list+" > /run/lab/new && test $(wc -l < /run/lab/new) = 3 && ! grep -f /run/lab/old /run/lab/new")
		env.AwaitShell(m, "ip netns exec client busybox ping -c 1 -W 1 "+web.String())
	}

	var err error
	for i := 0; err == nil && i < 50; i++ { // the database's free pages have room for a few more
		env.Must(h.FillDisk())
		_, err = env.Do(t.Context(), h, "attach", fmt.Sprint("new", i), "--network", "app")
	}
	env.CheckFailure(err, 1, []string{"no space left"})
	restartAll()
	env.AwaitProblem(h, "is full", true)
	env.Must(h.FreeDisk())
	env.AwaitProblem(h, "is full", false)

	env.StopDaemons(h)
	env.Sh(h, "mount -o remount,ro /var/lib/heddle")
	env.StartDaemons(h)
	restartAll()
	env.Heddle(h, "node", "drain")
	env.Heddle(h, "node", "activate")
	env.AwaitProblem(h, "cannot be saved", true)
	env.Sh(h, "mount -o remount,rw /var/lib/heddle")
	env.AwaitProblem(h, "cannot be saved", false)
	env.Sh(h, "podman rm -f -t 0 job && docker rm -f web")
}

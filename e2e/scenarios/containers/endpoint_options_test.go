//go:build linux

package containers

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// allowingFlags create a network in which workloads may use the allowances of these tests.
var allowingFlags = []string{"--subnet", "10.70.0.0/24", "--allow-address", "10.70.0.50", "--allow-source", "192.168.50.0/24"}

// awaitInspect waits until `endpoint inspect` prints want for a workload's only endpoint.
func awaitInspect(env harness.Env, h *lab.Host, workload, format, want string) {
	env.T.Helper()
	env.WaitFor(harness.SlowTimeout, "the options of "+workload+" are "+want, func(ctx context.Context) error {
		got, err := env.Do(ctx, h, "endpoint", "inspect", workload, "--format", format)
		if err == nil && strings.TrimSpace(got) != want {
			err = fmt.Errorf("got %q", got)
		}
		return err
	})
}

func TestDockerEndpointOptions(t *testing.T) {
	harness.Parallel(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	env := hosts.StartEngines(hosts.Workers())
	m, a := env.Host(1), env.Host(2)
	env.CreateSharedNetwork("app", allowingFlags...)
	env.Docker(a, "network", "create", "--internal", "dockers")

	env.RunContainer(a, "web", "dockers", "--label", "heddle.rate-in=1mbit", "--label", "org.example.tags=x")
	env.CheckOutput(a, "docker network connect --driver-opt rate_out=1mbit app web", "did you mean rate-out?")
	env.CheckOutput(a, "docker network connect --driver-opt heddle.tag=web app web", "did you mean tags?")
	env.Docker(a, "network", "connect", "--driver-opt", "heddle.rate-out=1mbit", "--driver-opt", "tags=web", "--driver-opt", "service=store",
		"--driver-opt", "allow-address=10.70.0.50", "app", "web")
	awaitInspect(env.Env, a, "web", "{{.Tags}} {{.RateOut}} {{.Service}} {{.AllowAddresses}}", "[web] 1mbit store [10.70.0.50]")
	env.WaitFor(harness.SlowTimeout, "status reports the label", func(context.Context) error {
		if out := hosts.Shell(a.Name(), "heddle status"); !strings.Contains(out, "label heddle.rate-in of container web has no effect") {
			return fmt.Errorf("got %s", out)
		}
		return nil
	})
	env.Docker(a, "rm", "-f", "web")

	env.Docker(a, "run", "-d", "--name", "job", "--stop-signal", "KILL", "--network", "dockers", dockerd.Busybox,
		"sh", "-c", "echo hello > /index.html; exec httpd -f -h /")
	env.Heddle(a, "attach", "--container", "job", "--network", "app", "--tag", "t", "--rate-out", "10mbit", "-p", "8080:80")
	checkOptions := func() {
		t.Helper()
		awaitInspect(env.Env, a, "job", "{{.State}} {{.Interface}} {{.Tags}} {{len .Publish}}", "ready heddle0 [t] 1")
		env.CheckShapers(a, "job", "", "10Mbit")
		awaitIndexPage(env.Env, m, a, 8080)
	}
	checkOptions()
	env.CheckOutput(a, "docker network connect app job", "--tag t --publish 8080:80/tcp --rate-out 10mbit", "heddle network disconnect app job")
	checkOptions()
	env.Docker(a, "restart", "job") // Docker remembers the refused connection, and makes it now
	checkOptions()
	env.Sh(a, "docker stop job && docker network connect app job && docker start job")
	checkOptions()
	env.CheckOutput(a, "docker inspect -f '{{len .NetworkSettings.Networks}} network' job", "1 network")
	env.RestartDaemon(a)
	checkOptions()

	env.CheckOutput(a, "docker network connect app job", "heddle network disconnect app job")
	env.Sh(a, "heddle network disconnect app job && docker network connect --driver-opt tags=u app job")
	awaitInspect(env.Env, a, "job", "{{.Tags}}", "[u]")
	env.Docker(a, "rm", "-f", "job")
	env.AwaitNetworks(a, "job")
}

func TestPodmanEndpointOptions(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.PrepareForRuntimes(h)
	env.UsePodman(h, "netavark")
	env.Heddle(h, append([]string{"network", "create", "app"}, allowingFlags...)...)
	env.Sh(h, "heddle podman install && podman network create -d heddle app")

	env.CheckOutput(h, "podman run --rm --network app:rate_out=1mbit busybox true", "did you mean rate-out?")
	env.CheckOutput(h, "podman run --rm --network app:tags=web,api busybox true", "with +")
	env.Sh(h, "podman run -d --name web --network app:alias=shop,allow-address=10.70.0.50,allow-source=192.168.50.0/24,tags=web,foo=bar busybox sleep 1000")
	env.CheckOutput(h, "heddle status", "container web has endpoint options that heddle ignores in network app: foo;")
	for range 2 {
		awaitInspect(env, h, "web", "{{.AllowAddresses}} {{.AllowSources}} {{.Tags}}", "[10.70.0.50] [192.168.50.0/24] [web]")
		env.Sh(h, "podman stop -t 0 web && podman start web")
	}

	env.Sh(h, "mkdir -p /run/podman && podman rm -f -t 0 web && podman network create -d heddle back && podman run -d --name job --network back busybox sleep 1000")
	service, err := h.Start(lab.Command{Args: []string{"podman", "system", "service", "--time=0", "unix:///run/podman/podman.sock"}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = service.Signal(unix.SIGTERM); <-service.Done() })
	env.WaitFor(harness.SlowTimeout, "the API socket is up", func(ctx context.Context) error {
		return h.Run(ctx, "curl", "-sf", "--unix-socket", "/run/podman/podman.sock", "http://podman/_ping")
	})
	env.Heddle(h, "attach", "--container", "job", "--network", "app", "--tag", "t")
	env.CheckOutput(h, "podman network connect app job", "--tag t", "heddle network disconnect app job")
	env.CheckOutput(h, "podman stop -t 0 job && podman start job && echo started", "started")
	env.AwaitNetworks(h, "job", "app", "back")
	env.CheckOutput(h, "heddle endpoint ls --format '{{.Network}} {{.Tags}}'", "app [t]")
	env.Sh(h, "podman rm -f -t 0 job")
	env.AwaitNetworks(h, "job")
}

// A virtual machine takes its options to another node. After a reboot, a new attach decides.
func TestOptionsAfterMigrationAndReboot(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, a := env.Host(1), env.Host(2)
	env.Heddle(m, append([]string{"network", "create", "app"}, allowingFlags...)...)
	env.Heddle(m, "network", "create", "back")

	env.Sh(a, "heddle attach vm1 --network app --tap tap0 --tag t -p 8080:80 --rate-in 5mbit --gw-priority 7"+
		" --allow-address 10.70.0.50 --allow-source 192.168.50.0/24 --health tcp --health-port 22")
	env.Sh(m, "heddle attach vm1 --network app --tap tap0")
	awaitInspect(env, m, "vm1",
		"{{.VM}} {{.Tags}} {{len .Publish}} {{.RateIn}} {{.GwPriority}} {{.AllowAddresses}} {{.AllowSources}} {{.HealthCheck.Port}}",
		"true [t] 1 5mbit 7 [10.70.0.50] [192.168.50.0/24] 22")
	env.Heddle(m, "detach", "vm1", "--grace", "0")

	env.Sh(a, "heddle attach job --network app --network back --tag admin --rate-out 1mbit")
	env.StopDaemons(a)
	env.SimulateReboot(a)
	env.StartDaemons(a)
	env.CheckOutput(a, "heddle attach job --network app", "no longer has --tag admin --rate-out 1mbit", "still attached to network back")
	env.Heddle(a, "detach", "job", "--network", "back")
	awaitInspect(env, m, "job", "{{.Tags}}", "[]")
	env.CheckShapers(a, "job", "", "")
	env.Heddle(a, "detach", "job")
}

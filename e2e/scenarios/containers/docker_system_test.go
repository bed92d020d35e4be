//go:build linux

package containers

import (
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// The distribution's Docker, which is 20.10 on Debian 12, shares a network with the current release.
//
//heddle:tier ci engines
func TestSystemDocker(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "dockerd", "docker")
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	current, old := hosts.Host(1), hosts.Host(2)
	env := hosts.StartEnginesWith(hosts.Hosts(), func(h *lab.Host) *dockerd.Engine {
		e := dockerd.New(h)
		e.System = h == old
		return e
	})
	for _, h := range env.Hosts() {
		t.Logf("%s runs Docker %s", h.Name(), env.Docker(h, "version", "--format", "{{.Server.Version}}"))
	}
	checkRelease(env, current)
	env.Docker(old, "network", "create", "-d", "heddle", "--ipam-driver", "heddle", "app")
	env.AwaitDockerNetworks(current, "app")
	web := env.RunContainer(old, "web", "app", "--hostname", "webhost", "-p", "8080:80")
	db := env.RunContainer(current, "db", "app")
	awaitResolves(env, current, "db", "webhost", web)
	awaitResolves(env, old, "web", "db", db)
	env.Docker(old, "exec", "web", "httpd", "-h", "/etc")
	env.AwaitShell(current, "docker exec db timeout 5 wget -qO- http://web/hostname")
	env.AwaitShell(current, "busybox timeout 5 busybox wget -qO- http://"+old.Addr().String()+":8080/hostname")
}

// checkRelease checks that a host runs the engine that the test run claims to cover.
func checkRelease(env harness.DockerEnv, h *lab.Host) {
	release := lab.Docker()
	info := env.Docker(h, "info", "-f", "{{.ServerVersion}} {{.DriverStatus}} {{.FirewallBackend.Driver}}")
	hasContainerdStore := strings.Contains(info, "io.containerd.snapshotter")
	if !strings.HasPrefix(info, fmt.Sprint(release.Major, ".")) || hasContainerdStore != (release.Major >= 29) ||
		strings.HasSuffix(info, " nftables") != release.Nftables {
		env.T.Errorf("the engine is %s, want %+v with its default image store", info, release)
	}
}

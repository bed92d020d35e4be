//go:build linux

package e2e

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// The distribution's Docker, which is 20.10 on Debian 12, shares a network with the current release.
func TestSystemDocker(t *testing.T) {
	t.Parallel()
	testenv.NeedTools(t, "dockerd", "docker")
	hosts := startCluster(t, cluster.Config{Managers: 1, Workers: 1})
	current, old := hosts.Host(1), hosts.Host(2)
	env := hosts.startEnginesWith(hosts.Hosts(), func(h *lab.Host) *dockerd.Engine {
		e := dockerd.New(h)
		e.System = h == old
		return e
	})
	for _, h := range env.Hosts() {
		t.Logf("%s runs Docker %s", h.Name(), env.docker(h, "version", "--format", "{{.Server.Version}}"))
	}
	env.docker(old, "network", "create", "-d", "heddle", "--ipam-driver", "heddle", "app")
	env.awaitDockerNetworks(current, "app")
	web := env.runContainer(old, "web", "app", "--hostname", "webhost", "-p", "8080:80")
	db := env.runContainer(current, "db", "app")
	env.awaitResolves(current, "db", "webhost", web)
	env.awaitResolves(old, "web", "db", db)
	env.docker(old, "exec", "web", "httpd", "-h", "/etc")
	env.awaitShell(current, "docker exec db timeout 5 wget -qO- http://web/hostname")
	env.awaitShell(current, "busybox timeout 5 busybox wget -qO- http://"+old.Addr().String()+":8080/hostname")
}

//go:build linux

package e2e

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/dockerd"
)

// replicatedProject gives its container the same name on every host.
const replicatedProject = `
services:
  web:
    image: ` + dockerd.Busybox + `
    command: sleep 1000
    stop_signal: SIGKILL
networks:
  default: {external: true, name: shop}
`

// Commands accept every name of a workload, and refuse one that Compose replicas share.
func TestWorkloadNames(t *testing.T) {
	t.Parallel()
	env := startDockerCluster(t)
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.heddle(m, "network", "create", "shop")
	env.heddle(m, "network", "create", "admin")
	db := env.attach(m, "pg1", "shop", "--alias", "db")
	for _, h := range env.Workers() {
		env.awaitDockerNetworks(h, "admin", "shop")
		env.writeFile(h, "/run/shop.yml", replicatedProject)
		env.compose(h, "shop", "up", "-d")
		env.awaitTrace(m, "", "", h.Name()+"/web", "db")
	}

	candidates := []string{"ambiguous", "n2/shop-web-1, n3/shop-web-1"}
	for _, command := range []string{
		"trace shop-web-1 db", "trace db web.shop", "policy check web db:80", "endpoint inspect shop-web-1",
	} {
		env.heddleFails(m, 1, candidates, strings.Fields(command)...)
	}

	id := env.heddle(m, "endpoint", "inspect", "n3/web", "--format", "{{.ID}}")
	for command, want := range map[string]string{
		"trace " + id[:12] + " db.shop.heddle.internal.":      "shop-web-1 on n3",
		"trace " + db.IPv4.Addr().String() + " n2/shop-web-1": "shop-web-1 on n2",
		"policy check " + id + " DB.shop:80":                  "n3/shop-web-1 to n1/pg1:80/tcp",
		"network connect admin n1/db":                         "pg1",
	} {
		env.checkContains(env.heddle(m, strings.Fields(command)...), want)
	}
	env.checkContains(env.heddle(a, "endpoint", "update", "web", "--rate-in", "10mbit"), "shop-web-1 in shop")

	env.heddleFails(a, 1, []string{"is on node n3"}, "network", "disconnect", "--force", "shop", b.Name()+"/shop-web-1")
	env.heddle(m, "detach", "pg1.admin")
	env.checkContains(env.heddle(m, "network", "disconnect", "shop", "db"), "pg1")
	env.heddleFails(m, 1, []string{"not attached"}, "detach", "pg1")
	for _, h := range env.Workers() {
		env.compose(h, "shop", "down")
	}
}

func (env testEnv) checkContains(output, want string) {
	env.t.Helper()
	if !strings.Contains(output, want) {
		env.t.Errorf("the output lacks %q:\n%s", want, output)
	}
}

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

// Commands accept every name of a workload, but never change one that they know only by an alias.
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
	env.heddleFails(m, 1, candidates, "trace", "db", "web.shop")
	env.heddleFails(m, 1, candidates, "trace", "shop-web-1", "db")
	for _, node := range []string{"n2", "n3"} {
		env.checkContains(env.heddle(m, "policy", "check", "web", "db:80"), node+"/shop-web-1 to n1/pg1")
		env.checkContains(env.heddle(m, "endpoint", "inspect", "shop-web-1", "--format", "{{.Node}}"), node)
	}

	env.attach(m, "db", "shop")
	env.heddle(m, "detach", "db")
	for _, command := range []string{
		"detach db", "detach n1/db", "detach DB.shop.heddle.internal", "network disconnect shop db", "network connect admin db",
		"endpoint update db --tag-add x", "endpoint update db --rate-in 1mbit",
	} {
		env.checkOutput(m, "heddle "+command+"; echo exit $?", "only an alias of pg1", "exit 1")
	}
	env.checkContains(env.heddleStderr(m, "network", "disconnect", "--force", "shop", "db"), "only an alias of pg1")

	id := env.heddle(m, "endpoint", "inspect", "n3/web", "--format", "{{.ID}}")
	for command, want := range map[string]string{
		"trace " + id[:12] + " db.shop.heddle.internal.":      "shop-web-1 on n3",
		"trace " + db.IPv4.Addr().String() + " n2/shop-web-1": "shop-web-1 on n2",
		"policy check " + id + " DB.shop:80":                  "n3/shop-web-1 to n1/pg1:80/tcp",
		"network connect admin n1/pg1":                        "pg1",
	} {
		env.checkContains(env.heddle(m, strings.Fields(command)...), want)
	}
	env.checkContains(env.heddle(a, "endpoint", "update", "shop-web-1.shop", "--rate-in", "10mbit"), "shop-web-1 in shop")

	env.heddleFails(a, 1, []string{"is on node n3"}, "network", "disconnect", "--force", "shop", b.Name()+"/shop-web-1")
	env.heddle(m, "detach", "pg1.admin")
	env.checkContains(env.heddle(m, "network", "disconnect", "shop", "n1/pg1"), "pg1")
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

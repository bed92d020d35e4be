//go:build linux

package containers

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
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
	harness.Parallel(t)
	env := startDockerCluster(t)
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.Heddle(m, "network", "create", "shop")
	env.Heddle(m, "network", "create", "admin")
	db := env.Attach(m, "pg1", "shop", "--alias", "db")
	for _, h := range env.Workers() {
		env.AwaitDockerNetworks(h, "admin", "shop")
		env.WriteFile(h, "/run/shop.yml", replicatedProject)
		env.Compose(h, "shop", "up", "-d")
		env.AwaitTrace(m, "", "", h.Name()+"/web", "db")
	}

	candidates := []string{"ambiguous", "n2/shop-web-1, n3/shop-web-1"}
	env.HeddleFails(m, 1, candidates, "trace", "db", "web.shop")
	env.HeddleFails(m, 1, candidates, "trace", "shop-web-1", "db")
	checkContains(env.Env, env.Heddle(b, "trace", "web", "db", "--format", "{{.From.Node}}"), b.Name())
	for _, node := range []string{"n2", "n3"} {
		checkContains(env.Env, env.Heddle(m, "policy", "check", "web", "db:80"), node+"/shop-web-1 to n1/pg1")
		checkContains(env.Env, env.Heddle(m, "endpoint", "inspect", "shop-web-1", "--format", "{{.Node}}"), node)
	}

	env.Attach(m, "db", "shop")
	env.Heddle(m, "detach", "db")
	for _, command := range []string{
		"detach db", "detach n1/db", "detach DB.shop.heddle.internal", "network disconnect shop db", "network connect admin db",
		"endpoint update db --tag-add x", "endpoint update db --rate-in 1mbit",
	} {
		env.CheckOutput(m, "heddle "+command+"; echo exit $?", "only an alias of pg1", "exit 1")
	}
	checkContains(env.Env, env.HeddleStderr(m, "network", "disconnect", "--force", "shop", "db"), "only an alias of pg1")

	id := env.Heddle(m, "endpoint", "inspect", "n3/web", "--format", "{{.ID}}")
	for command, want := range map[string]string{
		"trace " + id[:12] + " db.shop.heddle.internal.":      "shop-web-1 on n3",
		"trace " + db.IPv4.Addr().String() + " n2/shop-web-1": "shop-web-1 on n2",
		"policy check " + id + " DB.shop:80":                  "n3/shop-web-1 to n1/pg1:80/tcp",
		"network connect admin n1/pg1":                        "pg1",
	} {
		checkContains(env.Env, env.Heddle(m, strings.Fields(command)...), want)
	}
	checkContains(env.Env, env.Heddle(a, "endpoint", "update", "shop-web-1.shop", "--rate-in", "10mbit"), "shop-web-1 in shop")

	env.HeddleFails(a, 1, []string{"is on node n3"}, "network", "disconnect", "--force", "shop", b.Name()+"/shop-web-1")
	env.Heddle(m, "detach", "pg1.admin")
	checkContains(env.Env, env.Heddle(m, "network", "disconnect", "shop", "n1/pg1"), "pg1")
	env.HeddleFails(m, 1, []string{"not attached"}, "detach", "pg1")
	for _, h := range env.Workers() {
		env.Compose(h, "shop", "down")
	}
}

func checkContains(env harness.Env, output, want string) {
	env.T.Helper()
	if !strings.Contains(output, want) {
		env.T.Errorf("the output lacks %q:\n%s", want, output)
	}
}

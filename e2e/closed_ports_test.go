//go:build linux

package e2e

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// A published port that no client can reach is reported as closed.
func TestClosedPorts(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.heddle(h, "network", "create", "front")
	env.heddle(h, "network", "create", "back", "--internal")

	const closed = "the published ports of service back/shop are closed"
	service := func(isClosed bool, args string) {
		t.Helper()
		got := env.heddleStderr(h, strings.Fields("service "+args)...)
		if strings.Contains(got, closed) != isClosed || (isClosed && strings.Contains(got, "is published at")) {
			t.Errorf("service %s: closed is %v, but it printed %q", args, isClosed, got)
		}
		if got := env.heddle(h, "service", "ls"); strings.Contains(got, "(closed)") != isClosed {
			t.Errorf("service %s: closed is %v, but the list is\n%s", args, isClosed, got)
		}
		env.awaitProblem(h, closed, isClosed)
	}
	service(true, "create shop --network back --publish 8080:80")
	env.awaitFinding(h, "published ports", "warning", closed)
	env.awaitPrints(h, "heddle trace 203.0.113.7 "+h.Name()+" --port 8080 || true", "back/shop is internal")
	service(true, "update shop --network-add front")
	service(false, "update back/shop --network-rm back")
	service(false, "update shop --network-add back")
	service(true, "update back/shop --publish-add 8081:80")
	service(false, "update back/shop --publish-rm 8081")
	service(true, "update front/shop --network-rm front")
	service(false, "update shop --network-add front --network-rm back")

	const denied = "denies all clients of published ports of service shop: 8080:80/tcp"
	env.attach(h, "web", "front", "--service", "shop", "--tag", "www")
	env.applyRestrictions(h, "front", "[[allow]]\nfrom = ['outside']\nto = ['tag:web']\nports = ['80']\n")
	env.awaitProblem(h, denied, true)
	env.heddle(h, "endpoint", "update", "web", "--tag-add", "web")
	env.awaitProblem(h, denied, false)

	env.writeFile(h, "/run/shop.toml", "[[policy]]\nnetwork = 'front'\nmode = 'enforce'\n[[policy.allow]]\nfrom = ['outside']\nto = ['tag:db']\n")
	env.awaitPrints(h, "heddle apply /run/shop.toml --dry-run --format json 2>/dev/null || true", denied)
}

//go:build linux

package underlay

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

// A published port that no client can reach is reported as closed.
func TestClosedPorts(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.Heddle(h, "network", "create", "front")
	env.Heddle(h, "network", "create", "back", "--internal")

	const closed = "the published ports of service back/shop are closed"
	service := func(isClosed bool, args string) {
		t.Helper()
		got := env.HeddleStderr(h, strings.Fields("service "+args)...)
		if strings.Contains(got, closed) != isClosed || (isClosed && strings.Contains(got, "is published at")) {
			t.Errorf("service %s: closed is %v, but it printed %q", args, isClosed, got)
		}
		if got := env.Heddle(h, "service", "ls"); strings.Contains(got, "(closed)") != isClosed {
			t.Errorf("service %s: closed is %v, but the list is\n%s", args, isClosed, got)
		}
		env.AwaitProblem(h, closed, isClosed)
	}
	service(true, "create shop --network back --publish 8080:80")
	env.AwaitFinding(h, "published ports", "warning", closed)
	env.AwaitPrints(h, "heddle trace 203.0.113.7 "+h.Name()+" --port 8080 || true", "back/shop is internal")
	service(true, "update shop --network-add front")
	service(false, "update back/shop --network-rm back")
	service(false, "update shop --network-add back")
	service(true, "update back/shop --publish-add 8081:80")
	service(false, "update back/shop --publish-rm 8081")
	service(true, "update front/shop --network-rm front")
	service(false, "update shop --network-add front --network-rm back")

	const denied = "denies all clients of published ports of service shop: 8080:80/tcp"
	env.Attach(h, "web", "front", "--service", "shop", "--tag", "www")
	env.ApplyRestrictions(h, "front", "[[allow]]\nfrom = ['outside']\nto = ['tag:web']\nports = ['80']\n")
	env.AwaitProblem(h, denied, true)
	env.Heddle(h, "endpoint", "update", "web", "--tag-add", "web")
	env.AwaitProblem(h, denied, false)

	env.WriteFile(h, "/run/shop.toml", "[[policy]]\nnetwork = 'front'\nmode = 'enforce'\n[[policy.allow]]\nfrom = ['outside']\nto = ['tag:db']\n")
	env.AwaitPrints(h, "heddle apply /run/shop.toml --dry-run --format json 2>/dev/null || true", denied)
}

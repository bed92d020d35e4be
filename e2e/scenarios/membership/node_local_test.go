//go:build linux

package membership

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Node-local networks keep working, without packet loss, while the node joins, leaves and is
// removed from a cluster.
func TestNodeLocalNetworksSurviveMembershipChanges(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1})
	m, h := env.Host(1), env.Host(2)
	join := func() {
		t.Helper()
		env.Heddle(h, "join", m.Addr().String(), "--token", env.Heddle(m, "token", "create", "worker", "-q"))
	}
	env.Heddle(m, "network", "create", "there", "-d", "bridge")
	env.Attach(m, "one", "there")
	two := env.Attach(m, "two", "there")
	env.Heddle(h, "network", "create", "here", "-d", "bridge", "--ipv6", "--label", "a=b")
	web, db := env.Attach(h, "web", "here", "-p", "8080:80", "--gw-priority", "1"), env.Attach(h, "db", "here")
	env.ServeIn(h, "web")
	stopManagerPing, stopWebPing, stopDBPing := env.StartPing(m, "one", harness.EndpointAddrs(two)...), env.StartPing(h, "web", harness.EndpointAddrs(db)...), env.StartPing(h, "db", harness.EndpointAddrs(web)...)
	checkIntact := func(when string) {
		t.Helper()
		for _, was := range []cluster.Endpoint{web, db} {
			if e := env.EndpointIn(h, was.Name, "here"); e.Name == "" || e.IPv4 != was.IPv4 || e.IPv6 != was.IPv6 || e.State != "ready" {
				t.Errorf("%s: %s is %+v, want %+v", when, was.Name, e, was)
			}
		}
		env.CheckResolves(h, "db", "web", web)
		env.CheckHTTPResponse(m, "", h.Addr().String()+":8080", "web", m.Addr().String())
		if rows := env.Heddle(h, "network", "ls", "--filter", "scope=node", "--format", "{{.Name}} {{.Driver}} {{len .Endpoints}} {{range .Participants}}{{.Name}}{{end}}"); rows != "here bridge 2 n2" {
			t.Errorf("%s: the node-local networks are %q", when, rows)
		}
	}
	env.Heddle(m, "init", "--advertise-addr", m.Addr().String())
	checkIntact("before a join")
	join()
	checkIntact("after a join")

	env.Heddle(m, "network", "create", "blue")
	env.Attach(m, "far", "blue")
	env.Heddle(h, "attach", "web", "--network", "blue") // in both networks at once
	env.CheckReachable(m, "far", cluster.Endpoint{Name: "web", IPv4: env.EndpointIn(h, "web", "blue").IPv4})
	checkIntact("alongside an overlay")
	if got := env.Heddle(h, "network", "ls", "--format", "{{.Name}} {{.Scope}}"); got != "blue cluster\nhere node" {
		t.Errorf("the worker lists %q", got)
	}
	if got := env.Heddle(m, "network", "ls", "--format", "{{.Name}} {{.Scope}}"); got != "blue cluster\nthere node" {
		t.Errorf("the manager lists %q", got)
	}
	env.HeddleFails(h, 1, []string{"blue", "cluster network .* already exists"}, "network", "create", "blue", "-d", "bridge")
	env.HeddleFails(h, 1, []string{"here", "node-local network .* already exists"}, "network", "create", "here")
	env.HeddleFails(h, 1, []string{"here", "cannot create a service on node-local network"}, "service", "create", "shop", "--network", "here")
	env.Heddle(h, "network", "update", "here", "--label", "c=d", "--label-rm", "a")
	if got := env.Heddle(h, "network", "inspect", "here", "--format", "{{.Labels}}"); got != "map[c:d]" {
		t.Errorf("labels = %q, want only c=d", got)
	}

	if err := m.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	env.Heddle(h, "network", "create", "more", "-d", "bridge")
	env.Attach(h, "late", "more")
	env.CheckReachable(h, "web", db)
	out, err := env.Do(t.Context(), h, "network", "ls", "-q")
	if strings.Count(out, "\n") != 1 {
		t.Errorf("without managers, network ls printed %q, want the two node-local networks", out)
	}
	env.CheckFailure(err, 1, []string{"no manager", "listing node-local networks"})
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.Heddle(h, "detach", "late")
	env.Heddle(h, "network", "prune", "-f")

	env.HeddleFails(h, 1, []string{"web", "--force"}, "leave")
	env.Heddle(h, "detach", "web", "--network", "blue")
	env.Heddle(h, "leave")
	checkIntact("after leaving")
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	checkIntact("after a restart")
	join()
	checkIntact("after another join")

	env.Heddle(h, "attach", "web", "--network", "blue")
	env.Heddle(m, "node", "rm", "--force", h.Name())
	env.WaitFor(testenv.Timeout, "the node learns of its removal", func(ctx context.Context) error {
		if s, err := env.Do(ctx, h, "status"); err != nil || !strings.Contains(s, "was removed") {
			return fmt.Errorf("%s, %w", s, err)
		}
		return nil
	})
	env.CheckReachable(h, "web", db)
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	env.CheckReachable(h, "web", db)
	env.Heddle(h, "leave", "--force")
	checkIntact("after removal")
	env.Heddle(m, "network", "create", "here")
	if _, err := env.Do(t.Context(), h, "join"); err == nil {
		t.Error("join without arguments succeeded")
	}
	joined, err := h.Output(t.Context(), "sh", "-c", "heddle join "+m.Addr().String()+" --token "+env.Heddle(m, "token", "create", "worker", "-q")+" 2>&1")
	if err != nil || !strings.Contains(joined, "both this node and the cluster have a network named here") {
		t.Errorf("join did not warn about the duplicate network name: %q, %v", joined, err)
	}
	checkIntact("with a network of the same name in the cluster")
	stopManagerPing()
	stopWebPing()
	stopDBPing()
	env.RunFinalChecks()
	for _, e := range []struct {
		on   *lab.Host
		name string
	}{{h, "web"}, {h, "db"}, {m, "one"}, {m, "two"}} {
		env.Heddle(e.on, "detach", e.name)
	}
	env.Heddle(h, "network", "rm", "here")
	env.Heddle(h, "network", "rm", "here") // the name now refers to the cluster's network
	env.Heddle(m, "network", "rm", "there")
}

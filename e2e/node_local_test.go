//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Node-local networks keep working, without packet loss, while the node joins, leaves and is
// removed from a cluster.
func TestNodeLocalNetworksSurviveMembershipChanges(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 1, Workers: 1})
	m, h := env.Host(1), env.Host(2)
	join := func() {
		t.Helper()
		env.heddle(h, "join", m.Addr().String(), "--token", env.heddle(m, "token", "create", "worker", "-q"))
	}
	env.heddle(m, "network", "create", "there", "-d", "bridge")
	env.attach(m, "one", "there")
	two := env.attach(m, "two", "there")
	env.heddle(h, "network", "create", "here", "-d", "bridge", "--ipv6", "--label", "a=b")
	web, db := env.attach(h, "web", "here", "-p", "8080:80", "--gw-priority", "1"), env.attach(h, "db", "here")
	env.serveIn(h, "web")
	stopManagerPing, stopWebPing, stopDBPing := env.startPing(m, "one", endpointAddrs(two)...), env.startPing(h, "web", endpointAddrs(db)...), env.startPing(h, "db", endpointAddrs(web)...)
	checkIntact := func(when string) {
		t.Helper()
		for _, was := range []cluster.Endpoint{web, db} {
			if e := env.endpointIn(h, was.Name, "here"); e.Name == "" || e.IPv4 != was.IPv4 || e.IPv6 != was.IPv6 || e.State != "ready" {
				t.Errorf("%s: %s is %+v, want %+v", when, was.Name, e, was)
			}
		}
		env.checkResolves(h, "db", "web", web)
		env.checkHTTPResponse(m, "", h.Addr().String()+":8080", "web", m.Addr().String())
		if rows := env.heddle(h, "network", "ls", "--filter", "scope=node", "--format", "{{.Name}} {{.Driver}} {{len .Endpoints}} {{range .Participants}}{{.Name}}{{end}}"); rows != "here bridge 2 n2" {
			t.Errorf("%s: the node-local networks are %q", when, rows)
		}
	}
	env.heddle(m, "init", "--advertise-addr", m.Addr().String())
	checkIntact("before a join")
	join()
	checkIntact("after a join")

	env.heddle(m, "network", "create", "blue")
	env.attach(m, "far", "blue")
	env.heddle(h, "attach", "web", "--network", "blue") // in both networks at once
	env.checkReachable(m, "far", cluster.Endpoint{Name: "web", IPv4: env.endpointIn(h, "web", "blue").IPv4})
	checkIntact("alongside an overlay")
	if got := env.heddle(h, "network", "ls", "--format", "{{.Name}} {{.Scope}}"); got != "blue cluster\nhere node" {
		t.Errorf("the worker lists %q", got)
	}
	if got := env.heddle(m, "network", "ls", "--format", "{{.Name}} {{.Scope}}"); got != "blue cluster\nthere node" {
		t.Errorf("the manager lists %q", got)
	}
	env.heddleFails(h, 1, []string{"blue", "cluster network .* already exists"}, "network", "create", "blue", "-d", "bridge")
	env.heddleFails(h, 1, []string{"here", "node-local network .* already exists"}, "network", "create", "here")
	env.heddleFails(h, 1, []string{"here", "cannot create a service on node-local network"}, "service", "create", "shop", "--network", "here")
	env.heddle(h, "network", "update", "here", "--label", "c=d", "--label-rm", "a")
	if got := env.heddle(h, "network", "inspect", "here", "--format", "{{.Labels}}"); got != "map[c:d]" {
		t.Errorf("labels = %q, want only c=d", got)
	}

	if err := m.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	env.heddle(h, "network", "create", "more", "-d", "bridge")
	env.attach(h, "late", "more")
	env.checkReachable(h, "web", db)
	out, err := env.Do(t.Context(), h, "network", "ls", "-q")
	if strings.Count(out, "\n") != 1 {
		t.Errorf("without managers, network ls printed %q, want the two node-local networks", out)
	}
	env.checkFailure(err, 1, []string{"no manager", "listing node-local networks"})
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.heddle(h, "detach", "late")
	env.heddle(h, "network", "prune", "-f")

	env.heddleFails(h, 1, []string{"web", "--force"}, "leave")
	env.heddle(h, "detach", "web", "--network", "blue")
	env.heddle(h, "leave")
	checkIntact("after leaving")
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	checkIntact("after a restart")
	join()
	checkIntact("after another join")

	env.heddle(h, "attach", "web", "--network", "blue")
	env.heddle(m, "node", "rm", "--force", h.Name())
	env.waitFor(testenv.Timeout, "the node learns of its removal", func(ctx context.Context) error {
		if s, err := env.Do(ctx, h, "status"); err != nil || !strings.Contains(s, "was removed") {
			return fmt.Errorf("%s, %w", s, err)
		}
		return nil
	})
	env.checkReachable(h, "web", db)
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	env.checkReachable(h, "web", db)
	env.heddle(h, "leave", "--force")
	checkIntact("after removal")
	env.heddle(m, "network", "create", "here")
	if _, err := env.Do(t.Context(), h, "join"); err == nil {
		t.Error("join without arguments succeeded")
	}
	joined, err := h.Output(t.Context(), "sh", "-c", "heddle join "+m.Addr().String()+" --token "+env.heddle(m, "token", "create", "worker", "-q")+" 2>&1")
	if err != nil || !strings.Contains(joined, "both this node and the cluster have a network named here") {
		t.Errorf("join did not warn about the duplicate network name: %q, %v", joined, err)
	}
	checkIntact("with a network of the same name in the cluster")
	stopManagerPing()
	stopWebPing()
	stopDBPing()
	env.runFinalChecks()
	for _, e := range []struct {
		on   *lab.Host
		name string
	}{{h, "web"}, {h, "db"}, {m, "one"}, {m, "two"}} {
		env.heddle(e.on, "detach", e.name)
	}
	env.heddle(h, "network", "rm", "here")
	env.heddle(h, "network", "rm", "here") // the name now refers to the cluster's network
	env.heddle(m, "network", "rm", "there")
}

// endpointIn returns a workload's endpoint in one network as listed by its host, or the zero
// Endpoint.
func (env testEnv) endpointIn(h *lab.Host, workload, network string) cluster.Endpoint {
	env.t.Helper()
	var rows []cluster.Endpoint
	env.heddleJSON(h, &rows, "endpoint", "ls", "--local", "--filter", "network="+network, "--format", "json")
	for _, r := range rows {
		if r.Name == workload {
			return r
		}
	}
	return cluster.Endpoint{}
}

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
	w := startHosts(t, cluster.Config{Managers: 1, Workers: 1})
	m, h := w.Host(1), w.Host(2)
	join := func() {
		t.Helper()
		w.ok(h, "join", m.Addr().String(), "--token", w.ok(m, "token", "create", "worker", "-q"))
	}
	w.ok(m, "network", "create", "there", "-d", "bridge")
	w.attach(m, "one", "there")
	two := w.attach(m, "two", "there")
	w.ok(h, "network", "create", "here", "-d", "bridge", "--ipv6", "--label", "a=b")
	web, db := w.attach(h, "web", "here", "-p", "8080:80", "--gw-priority", "1"), w.attach(h, "db", "here")
	w.serveIn(h, "web")
	onM, onH, back := w.stream(m, "one", addrs(two)...), w.stream(h, "web", addrs(db)...), w.stream(h, "db", addrs(web)...)
	checkIntact := func(when string) {
		t.Helper()
		for _, was := range []cluster.Endpoint{web, db} {
			if e := w.endpointIn(h, was.Name, "here"); e.Name == "" || e.IPv4 != was.IPv4 || e.IPv6 != was.IPv6 || e.State != "ready" {
				t.Errorf("%s: %s is %+v, want %+v", when, was.Name, e, was)
			}
		}
		w.names(h, "db", "web", web)
		w.answered(m, "", h.Addr().String()+":8080", "web", m.Addr().String())
		if rows := w.ok(h, "network", "ls", "--filter", "scope=node", "--format", "{{.Name}} {{.Driver}} {{len .Endpoints}} {{range .Participants}}{{.Name}}{{end}}"); rows != "here bridge 2 n2" {
			t.Errorf("%s: the node-local networks are %q", when, rows)
		}
	}
	w.ok(m, "init", "--advertise-addr", m.Addr().String())
	checkIntact("before a join")
	join()
	checkIntact("after a join")

	w.ok(m, "network", "create", "blue")
	w.attach(m, "far", "blue")
	w.ok(h, "attach", "web", "--network", "blue") // in both networks at once
	w.reaches(m, "far", cluster.Endpoint{Name: "web", IPv4: w.endpointIn(h, "web", "blue").IPv4})
	checkIntact("alongside an overlay")
	if got := w.ok(h, "network", "ls", "--format", "{{.Name}} {{.Scope}}"); got != "blue cluster\nhere node" {
		t.Errorf("the worker lists %q", got)
	}
	if got := w.ok(m, "network", "ls", "--format", "{{.Name}} {{.Scope}}"); got != "blue cluster\nthere node" {
		t.Errorf("the manager lists %q", got)
	}
	w.refused(h, 1, []string{"blue", "cluster network .* already exists"}, "network", "create", "blue", "-d", "bridge")
	w.refused(h, 1, []string{"here", "node-local network .* already exists"}, "network", "create", "here")
	w.refused(h, 1, []string{"here", "cannot create a service on node-local network"}, "service", "create", "shop", "--network", "here")
	w.ok(h, "network", "update", "here", "--label", "c=d", "--label-rm", "a")
	if got := w.ok(h, "network", "inspect", "here", "--format", "{{.Labels}}"); got != "map[c:d]" {
		t.Errorf("the labels are %q", got)
	}

	if err := m.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	w.ok(h, "network", "create", "more", "-d", "bridge")
	w.attach(h, "late", "more")
	w.reaches(h, "web", db)
	out, err := w.Do(t.Context(), h, "network", "ls", "-q")
	if strings.Count(out, "\n") != 1 {
		t.Errorf("without managers it lists %q", out)
	}
	w.isRefusal(err, 1, []string{"no manager", "listing node-local networks"})
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	w.ok(h, "detach", "late")
	w.ok(h, "network", "prune", "-f")

	w.refused(h, 1, []string{"web", "--force"}, "leave")
	w.ok(h, "detach", "web", "--network", "blue")
	w.ok(h, "leave")
	checkIntact("after leaving")
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	checkIntact("after a restart")
	join()
	checkIntact("after another join")

	w.ok(h, "attach", "web", "--network", "blue")
	w.ok(m, "node", "rm", "--force", h.Name())
	w.soon(testenv.Timeout, "the node learns of its removal", func(ctx context.Context) error {
		if s, err := w.Do(ctx, h, "status"); err != nil || !strings.Contains(s, "was removed") {
			return fmt.Errorf("%s, %w", s, err)
		}
		return nil
	})
	w.reaches(h, "web", db)
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	w.reaches(h, "web", db)
	w.ok(h, "leave", "--force")
	checkIntact("after removal")
	w.ok(m, "network", "create", "here")
	if _, err := w.Do(t.Context(), h, "join"); err == nil {
		t.Error("join without arguments succeeded")
	}
	joined, err := h.Output(t.Context(), "sh", "-c", "heddle join "+m.Addr().String()+" --token "+w.ok(m, "token", "create", "worker", "-q")+" 2>&1")
	if err != nil || !strings.Contains(joined, "both this node and the cluster have a network named here") {
		t.Errorf("join did not warn about the duplicate network name: %q, %v", joined, err)
	}
	checkIntact("with a network of the same name in the cluster")
	onM()
	onH()
	back()
	w.judge()
	for _, e := range []struct {
		on   *lab.Host
		name string
	}{{h, "web"}, {h, "db"}, {m, "one"}, {m, "two"}} {
		w.ok(e.on, "detach", e.name)
	}
	w.ok(h, "network", "rm", "here")
	w.ok(h, "network", "rm", "here") // the name now refers to the cluster's network
	w.ok(m, "network", "rm", "there")
}

// endpointIn returns a workload's endpoint in one network as listed by its host, or the zero
// Endpoint.
func (w world) endpointIn(h *lab.Host, workload, network string) cluster.Endpoint {
	w.t.Helper()
	var rows []cluster.Endpoint
	w.decode(h, &rows, "endpoint", "ls", "--local", "--filter", "network="+network, "--format", "json")
	for _, r := range rows {
		if r.Name == workload {
			return r
		}
	}
	return cluster.Endpoint{}
}

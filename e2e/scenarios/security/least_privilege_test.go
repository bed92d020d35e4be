//go:build linux

package security

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// allowAll is a policy's rule that leaves only the restrictions on nodes and tags.
const allowAll = "[[allow]]\nfrom = [\"*\"]\nto = [\"*\"]\n"

func TestLeastPrivilege(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2})
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.Heddle(m, "network", "create", "app")
	env.Heddle(b, "service", "create", "shop", "--network", "app")
	env.Heddle(m, "node", "update", m.Name(), "--label-add", "zone=prod", "--label-add", "tier=data")
	env.Heddle(m, "node", "update", a.Name(), "--label-add", "zone=prod")
	store := env.Attach(m, "store", "app", "--tag", "db")
	web := env.Attach(a, "web", "app", "--tag", "web", "--tag", "db")
	stray := env.Attach(b, "stray", "app", "--tag", "web")
	list := []string{"endpoint", "ls", "--format", harness.TagFormat}
	cached := append(slices.Clone(list), "--stale")
	reaches := func(env harness.Env, h *lab.Host, from string, to cluster.Endpoint, want bool) {
		env.T.Helper()
		env.WaitFor(harness.SlowTimeout, fmt.Sprintf("%s reaches %s: %v", from, to.Name, want), func(context.Context) error {
			if err := env.Ping(h, from, to.IPv4.Addr()); (err == nil) != want {
				return fmt.Errorf("ping: %v", err)
			}
			return nil
		})
	}
	run := func(name string, step func(env harness.Env)) {
		if !t.Failed() {
			t.Run(name, func(t *testing.T) { env := env; env.T = t; step(env) })
		}
	}

	run("tags", func(env harness.Env) {
		env.AwaitLines(b, []string{"store[db]", "web[db][web]", "stray[web]"}, cached...)
		env.CheckOutput(m, "heddle endpoint ls --filter tag=db", "TAGS", "store")
		env.HeddleFails(a, 1, []string{"different --tag"}, "attach", "web", "--network", "app", "--tag", "api")
		reaches(env, a, "web", store, true)
		reaches(env, b, "stray", web, true)
	})
	run("a tag counts only if its node may assign it", func(env harness.Env) {
		env.ApplyRestrictions(m, "app", "[tags]\ndb = \"tier=data\"\n[[allow]]\nfrom = [\"tag:db\"]\nto = [\"*\"]\n")
		for _, h := range env.Hosts() {
			env.AwaitLines(h, []string{"store[db]", "web[web]", "stray[web]"}, cached...)
		}
		reaches(env, m, "store", web, true)
		reaches(env, a, "web", store, false)
		env.AwaitProblem(a, "a tag of workload web is ignored", true)
		env.HeddleFails(a, 1, []string{"may not assign tag db", "--label-add tier=data"}, "attach", "db2", "--network", "app", "--tag", "db")
		env.HeddleFails(a, 1, []string{"on a manager"}, "node", "update", a.Name(), "--label-add", "tier=data")
		env.Heddle(m, "node", "update", a.Name(), "--label-add", "tier=data")
		reaches(env, a, "web", store, true)
	})
	run("workers cannot change the network", func(env harness.Env) {
		for _, line := range []string{
			"network update app --label-add a=b", "network rm app", "service create other --network app",
			"service update shop --label-add a=b", "service rm shop",
		} {
			env.HeddleFails(a, 1, []string{"restricts nodes or tags", "on a manager"}, strings.Fields(line)...)
		}
		env.Heddle(a, "network", "create", "own")
		env.Heddle(a, "service", "create", "mine", "--network", "own")
		env.HeddleFails(a, 1, []string{"restricts nodes or tags"}, "service", "update", "mine", "--network-add", "app")
		env.Heddle(m, "service", "update", "shop", "--label-add", "a=b")
	})
	run("a former participant is cut off", func(env harness.Env) {
		env.ApplyRestrictions(m, "app", allowAll)
		reaches(env, b, "stray", web, true)
		// The daemon is paused, so that the node keeps sending as if it ignored the policy.
		if err := b.PauseDaemon(); err != nil {
			env.T.Fatal(err)
		}
		defer func() { _ = b.ContinueDaemon() }()
		before := env.DroppedFrames(a)
		env.ApplyRestrictions(m, "app", "nodes = \"zone=prod\"\n"+allowAll)
		env.WaitFor(harness.SlowTimeout, "its frames are dropped", func(context.Context) error {
			if env.Ping(b, "stray", web.IPv4.Addr()) == nil || env.DroppedFrames(a) == before {
				return errors.New("no frame was dropped")
			}
			return nil
		})
		if err := b.ContinueDaemon(); err != nil {
			env.T.Fatal(err)
		}
		env.AwaitProblem(b, "workload stray is cut off", true)
		env.HeddleFails(b, 1, []string{"may not join network app", "--label-add zone=prod"}, "attach", "more", "--network", "app")
		env.Heddle(a, "attach", "late", "--network", "app")
		env.AwaitLines(m, []string{"store[db]", "web[db][web]", "late"}, list...)
		env.AwaitLines(b, nil, list...)
		env.AwaitLines(b, nil, cached...)
		reaches(env, a, "web", store, true)

		env.Heddle(m, "node", "update", b.Name(), "--label-add", "zone=prod")
		env.WaitFor(harness.SlowTimeout, "the node is admitted again", func(context.Context) error {
			return env.Ping(b, "stray", env.Endpoint(a, "late").IPv4.Addr())
		})
		reaches(env, a, "web", stray, true)
		env.Heddle(a, "detach", "late")
	})
	run("a new node gets no lease", func(env harness.Env) {
		env.ApplyRestrictions(m, "own", "nodes = \"tier=data\"\n")
		env.HeddleFails(b, 1, []string{"may not join network own"}, "attach", "more", "--network", "own")
		env.AwaitLines(m, []string{"0"}, "network", "inspect", "own", "--format", "{{len .Participants}}")
	})
	run("moving a VM needs approval", func(env harness.Env) {
		env.Heddle(a, "attach", "vm1", "--network", "app", "--tap", "tap0", "--tag", "legacy")
		cachedVM := append(slices.Clone(cached), "--filter", "name=vm1")
		env.AwaitLines(b, []string{"vm1[legacy]"}, cachedVM...)
		move := []string{"attach", "vm1", "--network", "app", "--tap", "tap0"}
		env.HeddleFails(b, 1, []string{"approval", "heddle.accept-vm.vm1=app"}, move...)
		env.Heddle(m, "node", "update", b.Name(), "--label-add", "heddle.accept-vm.vm1=app")
		env.Heddle(b, move...)
		env.AwaitLines(b, []string{"vm1[legacy]"}, "endpoint", "ls", "--local", "--filter", "name=vm1", "--format", harness.TagFormat)
		env.Heddle(b, "detach", "vm1")
	})
	run("read-only workers", func(env harness.Env) {
		env.Heddle(m, "update", "--read-only-workers")
		env.AwaitShell(b, "heddle status | grep 'workers  *read-only'")
		env.HeddleFails(b, 1, []string{"read-only-workers", "on a manager"}, "network", "create", "more")
		env.Heddle(m, "network", "create", "more")
		env.Heddle(b, "attach", "more", "--network", "more")
		env.Heddle(b, "detach", "more")
		env.Heddle(m, "update", "--read-only-workers=false")
		env.Heddle(b, "network", "update", "more", "--label-add", "a=b")
	})
}

// The setting is restored even if it is newer than the backup, and so are the managers' later changes
// that only a read-only worker holds.
func TestRestoreKeepsWorkersReadOnly(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	m, w, fresh := env.Host(1), env.Host(2), env.Host(3)
	env.Heddle(m, "network", "create", "app")
	env.Heddle(m, "service", "create", "old", "--network", "app")
	env.Heddle(m, "backup", "/run/cluster", "--plain")
	backup, err := os.ReadFile(m.Path("/run/cluster"))
	if err != nil {
		t.Fatal(err)
	}
	env.WriteFile(fresh, "/run/cluster", string(backup))
	env.Attach(w, "web", "app")
	env.Heddle(m, "update", "--read-only-workers")
	env.Heddle(m, "network", "create", "late")
	env.Heddle(m, "service", "create", "new", "--network", "app")
	services := []string{"service", "ls", "--format", "{{.Name}}"}
	env.AwaitLines(w, []string{"old", "new"}, append(services, "--stale")...)
	if err := m.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if out := env.Heddle(fresh, "restore", "/run/cluster", "--yes"); strings.Contains(out, "cannot be verified") {
		t.Errorf("restore printed %s", out)
	}
	env.AwaitLines(w, []string{"old", "new"}, services...)
	env.AwaitLines(w, []string{"app", "late"}, "network", "ls", "--filter", "scope=cluster", "--format", "{{.Name}}")
	env.HeddleFails(w, 1, []string{"read-only-workers"}, "service", "rm", "new")
	env.CheckOutput(fresh, "heddle events --local --since 1h --until 0s --filter user=root", "operation=restore")
}

// A change is attributed to the node and the user that requested it, on every manager and after a
// restart.
func TestAuditEvents(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 2, Workers: 1})
	w := env.Workers()[0]
	config := filepath.Join(t.TempDir(), "heddle.toml")
	if err := os.WriteFile(config, []byte("socket-group = \"nogroup\"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(w.StopDaemon(), w.StartDaemon("--config", config)); err != nil {
		t.Fatal(err)
	}
	if err := w.Run(t.Context(), probe.Args("as", "65534", "heddle", "network", "create", "app")...); err != nil {
		t.Fatal(err)
	}
	var want []string
	for _, m := range env.Managers() { // one of them forwards its request to the leader
		env.Heddle(m, "service", "create", m.Name(), "--network", "app")
		env.Heddle(m, "service", "rm", m.Name())
		want = append(want, "root@"+m.Name()+":create-service:"+m.Name(), "root@"+m.Name()+":remove-service:"+m.Name())
	}
	own := []string{"nobody@" + w.Name() + ":create-network:app"}
	events := []string{
		"events", "--since", "1h", "--until", "0s", "--filter", "kind=audit", "--filter", "network=app",
		"--format", "{{.Attributes.user}}@{{.Attributes.node}}:{{.Attributes.operation}}:{{.Name}}",
	}
	for _, m := range env.Managers() {
		env.AwaitLines(m, append(want, own...), events...)
	}
	env.AwaitLines(w, own, events...)
	out := env.Heddle(env.Host(1), "events", "--since", "1h", "--until", "0s", "--filter", "user=root")
	for _, operation := range []string{"init", "create-token", "join"} {
		if !regexp.MustCompile("audit committed .*operation=" + operation + ", .*user=root").MatchString(out) {
			t.Errorf("no event attributes %s to root:\n%s", operation, out)
		}
	}

	env.StopDaemons(env.Managers()...)
	env.StartDaemons(env.Managers()...)
	for _, m := range env.Managers() {
		env.AwaitLines(m, append(want, own...), append(events, "--local")...)
	}
	if err := errors.Join(w.StopDaemon(), w.StartDaemon()); err != nil { // restore the original configuration
		t.Error(err)
	}
}

func TestDockerTagsAndImageLabels(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	base := harness.StartCluster(t, cluster.Config{Managers: 1})
	env, h := base.StartEngines(base.Hosts()), base.Host(1)
	env.Heddle(h, "network", "create", "app")
	env.AwaitDockerNetworks(h, "app")
	env.Docker(h, "create", "--name", "base", "--network", "none", dockerd.Busybox, "true")
	env.Docker(h, "commit", "--change", "LABEL heddle.service=shop heddle.tags=admin", "base", "labelled")
	env.WriteFile(h, "/run/shop.yml", `services:
  api:
    image: busybox
    pull_policy: never
    stop_signal: SIGKILL
    command: sleep 1000
    labels: {heddle.service: shop}
    networks: {app: {driver_opts: {heddle.tags: "api,web"}}}
networks: {app: {external: true}}
`)
	env.Sh(h, "docker compose -p shop -f /run/shop.yml up -d")
	env.Docker(h, "run", "-d", "--name", "intruder", "--stop-signal", "KILL",
		"--network", "name=app,driver-opt=heddle.tags=job+batch", "labelled", "sleep", "1000")
	list := []string{"endpoint", "ls", "--format", harness.TagFormat + "{{.Service}}"}
	env.AwaitLines(h, []string{"shop-api-1[api][web]shop", "intruder[batch][job]shop"}, list...)

	env.ApplyRestrictions(h, "app", allowAll)
	env.AwaitLines(h, []string{"shop-api-1[api][web]shop", "intruder[batch][job]"}, list...)
	env.AwaitProblem(h, "ignoring the labels heddle.service, heddle.tags of container intruder", true)
	env.Docker(h, "rm", "-f", "intruder", "shop-api-1")
	env.AwaitProblem(h, "ignoring the labels", false)
}

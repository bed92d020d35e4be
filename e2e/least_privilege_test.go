//go:build linux

package e2e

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
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// allowAll is a policy's rule that leaves only the restrictions on nodes and tags.
const allowAll = "[[allow]]\nfrom = [\"*\"]\nto = [\"*\"]\n"

// applyRestrictions applies an enforced policy to a network.
func (env testEnv) applyRestrictions(manager *lab.Host, network, text string) {
	env.t.Helper()
	env.writeFile(manager, "/run/policy.toml", "mode = \"enforce\"\n"+text)
	env.heddle(manager, "policy", "apply", network, "/run/policy.toml")
}

// awaitLines waits until a command prints exactly the wanted lines, in any order.
func (env testEnv) awaitLines(h *lab.Host, want []string, args ...string) {
	env.t.Helper()
	env.waitFor(slowTimeout, fmt.Sprint(h.Name(), args), func(ctx context.Context) error {
		out, err := env.Do(ctx, h, args...)
		if got := strings.Fields(out); err == nil && !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
			err = fmt.Errorf("got %q, want %q", got, want)
		}
		return err
	})
}

// awaitProblem waits until a node's status mentions a problem, or no longer does.
func (env testEnv) awaitProblem(h *lab.Host, text string, present bool) {
	env.t.Helper()
	env.waitFor(slowTimeout, fmt.Sprintf("%s reports %q: %v", h.Name(), text, present), func(ctx context.Context) error {
		var s struct{ Problems []string }
		err := cluster.Daemon(h).Get(ctx, "/v1/status", &s)
		if all := strings.Join(s.Problems, "\n"); err == nil && strings.Contains(all, text) != present {
			err = fmt.Errorf("the problems are %q", all)
		}
		return err
	})
}

// tagFormat prints an endpoint as NAME[TAG][TAG].
const tagFormat = "{{.Name}}{{range .Tags}}[{{.}}]{{end}}"

func TestLeastPrivilege(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 2})
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.heddle(m, "network", "create", "app")
	env.heddle(b, "service", "create", "shop", "--network", "app")
	env.heddle(m, "node", "update", m.Name(), "--label-add", "zone=prod", "--label-add", "tier=data")
	env.heddle(m, "node", "update", a.Name(), "--label-add", "zone=prod")
	store := env.attach(m, "store", "app", "--tag", "db")
	web := env.attach(a, "web", "app", "--tag", "web", "--tag", "db")
	stray := env.attach(b, "stray", "app", "--tag", "web")
	list := []string{"endpoint", "ls", "--format", tagFormat}
	cached := append(slices.Clone(list), "--stale")
	reaches := func(env testEnv, h *lab.Host, from string, to cluster.Endpoint, want bool) {
		env.t.Helper()
		env.waitFor(slowTimeout, fmt.Sprintf("%s reaches %s: %v", from, to.Name, want), func(context.Context) error {
			if err := env.ping(h, from, to.IPv4.Addr()); (err == nil) != want {
				return fmt.Errorf("ping: %v", err)
			}
			return nil
		})
	}
	run := func(name string, step func(env testEnv)) {
		if !t.Failed() {
			t.Run(name, func(t *testing.T) { env := env; env.t = t; step(env) })
		}
	}

	run("tags", func(env testEnv) {
		env.awaitLines(b, []string{"store[db]", "web[db][web]", "stray[web]"}, cached...)
		env.checkOutput(m, "heddle endpoint ls --filter tag=db", "TAGS", "store")
		env.heddleFails(a, 1, []string{"different --tag"}, "attach", "web", "--network", "app", "--tag", "api")
		reaches(env, a, "web", store, true)
		reaches(env, b, "stray", web, true)
	})
	run("a tag counts only if its node may assign it", func(env testEnv) {
		env.applyRestrictions(m, "app", "[tags]\ndb = \"tier=data\"\n[[allow]]\nfrom = [\"tag:db\"]\nto = [\"*\"]\n")
		for _, h := range env.Hosts() {
			env.awaitLines(h, []string{"store[db]", "web[web]", "stray[web]"}, cached...)
		}
		reaches(env, m, "store", web, true)
		reaches(env, a, "web", store, false)
		env.awaitProblem(a, "a tag of workload web is ignored", true)
		env.heddleFails(a, 1, []string{"may not assign tag db", "--label-add tier=data"}, "attach", "db2", "--network", "app", "--tag", "db")
		env.heddleFails(a, 1, []string{"on a manager"}, "node", "update", a.Name(), "--label-add", "tier=data")
		env.heddle(m, "node", "update", a.Name(), "--label-add", "tier=data")
		reaches(env, a, "web", store, true)
	})
	run("workers cannot change the network", func(env testEnv) {
		for _, line := range []string{
			"network update app --label-add a=b", "network rm app", "service create other --network app",
			"service update shop --label-add a=b", "service rm shop",
		} {
			env.heddleFails(a, 1, []string{"restricts nodes or tags", "on a manager"}, strings.Fields(line)...)
		}
		env.heddle(a, "network", "create", "own")
		env.heddle(a, "service", "create", "mine", "--network", "own")
		env.heddleFails(a, 1, []string{"restricts nodes or tags"}, "service", "update", "mine", "--network-add", "app")
		env.heddle(m, "service", "update", "shop", "--label-add", "a=b")
	})
	run("a former participant is cut off", func(env testEnv) {
		env.applyRestrictions(m, "app", allowAll)
		reaches(env, b, "stray", web, true)
		// The daemon is paused, so that the node keeps sending as if it ignored the policy.
		if err := b.PauseDaemon(); err != nil {
			env.t.Fatal(err)
		}
		defer func() { _ = b.ContinueDaemon() }()
		before := env.droppedFrames(a)
		env.applyRestrictions(m, "app", "nodes = \"zone=prod\"\n"+allowAll)
		env.waitFor(slowTimeout, "its frames are dropped", func(context.Context) error {
			if env.ping(b, "stray", web.IPv4.Addr()) == nil || env.droppedFrames(a) == before {
				return errors.New("no frame was dropped")
			}
			return nil
		})
		if err := b.ContinueDaemon(); err != nil {
			env.t.Fatal(err)
		}
		env.awaitProblem(b, "workload stray is cut off", true)
		env.heddleFails(b, 1, []string{"may not join network app", "--label-add zone=prod"}, "attach", "more", "--network", "app")
		env.heddle(a, "attach", "late", "--network", "app")
		env.awaitLines(m, []string{"store[db]", "web[db][web]", "late"}, list...)
		env.awaitLines(b, nil, list...)
		env.awaitLines(b, nil, cached...)
		reaches(env, a, "web", store, true)

		env.heddle(m, "node", "update", b.Name(), "--label-add", "zone=prod")
		env.waitFor(slowTimeout, "the node is admitted again", func(context.Context) error {
			return env.ping(b, "stray", env.endpoint(a, "late").IPv4.Addr())
		})
		reaches(env, a, "web", stray, true)
		env.heddle(a, "detach", "late")
	})
	run("a new node gets no lease", func(env testEnv) {
		env.applyRestrictions(m, "own", "nodes = \"tier=data\"\n")
		env.heddleFails(b, 1, []string{"may not join network own"}, "attach", "more", "--network", "own")
		env.awaitLines(m, []string{"0"}, "network", "inspect", "own", "--format", "{{len .Participants}}")
	})
	run("moving a VM needs approval", func(env testEnv) {
		env.heddle(a, "attach", "vm1", "--network", "app", "--tap", "tap0", "--tag", "legacy")
		cachedVM := append(slices.Clone(cached), "--filter", "name=vm1")
		env.awaitLines(b, []string{"vm1[legacy]"}, cachedVM...)
		move := []string{"attach", "vm1", "--network", "app", "--tap", "tap0"}
		env.heddleFails(b, 1, []string{"approval", "heddle.accept-vm.vm1=app"}, move...)
		env.heddle(m, "node", "update", b.Name(), "--label-add", "heddle.accept-vm.vm1=app")
		env.heddle(b, move...)
		env.awaitLines(b, []string{"vm1[legacy]"}, "endpoint", "ls", "--local", "--filter", "name=vm1", "--format", tagFormat)
		env.heddle(b, "detach", "vm1")
	})
	run("read-only workers", func(env testEnv) {
		env.heddle(m, "update", "--read-only-workers")
		env.awaitShell(b, "heddle status | grep 'workers  *read-only'")
		env.heddleFails(b, 1, []string{"read-only-workers", "on a manager"}, "network", "create", "more")
		env.heddle(m, "network", "create", "more")
		env.heddle(b, "attach", "more", "--network", "more")
		env.heddle(b, "detach", "more")
		env.heddle(m, "update", "--read-only-workers=false")
		env.heddle(b, "network", "update", "more", "--label-add", "a=b")
	})
}

// The setting is restored even if it is newer than the backup, and so are the managers' later changes
// that only a read-only worker holds.
func TestRestoreKeepsWorkersReadOnly(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	m, w, fresh := env.Host(1), env.Host(2), env.Host(3)
	env.heddle(m, "network", "create", "app")
	env.heddle(m, "service", "create", "old", "--network", "app")
	env.heddle(m, "backup", "/run/cluster", "--plain")
	backup, err := os.ReadFile(m.Path("/run/cluster"))
	if err != nil {
		t.Fatal(err)
	}
	env.writeFile(fresh, "/run/cluster", string(backup))
	env.attach(w, "web", "app")
	env.heddle(m, "update", "--read-only-workers")
	env.heddle(m, "network", "create", "late")
	env.heddle(m, "service", "create", "new", "--network", "app")
	services := []string{"service", "ls", "--format", "{{.Name}}"}
	env.awaitLines(w, []string{"old", "new"}, append(services, "--stale")...)
	if err := m.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if out := env.heddle(fresh, "restore", "/run/cluster", "--yes"); strings.Contains(out, "cannot be verified") {
		t.Errorf("restore printed %s", out)
	}
	env.awaitLines(w, []string{"old", "new"}, services...)
	env.awaitLines(w, []string{"app", "late"}, "network", "ls", "--filter", "scope=cluster", "--format", "{{.Name}}")
	env.heddleFails(w, 1, []string{"read-only-workers"}, "service", "rm", "new")
	env.checkOutput(fresh, "heddle events --local --since 1h --until 0s --filter user=root", "operation=restore")
}

// A change is attributed to the node and the user that requested it, on every manager and after a
// restart.
func TestAuditEvents(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 2, Workers: 1})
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
		env.heddle(m, "service", "create", m.Name(), "--network", "app")
		env.heddle(m, "service", "rm", m.Name())
		want = append(want, "root@"+m.Name()+":create-service:"+m.Name(), "root@"+m.Name()+":remove-service:"+m.Name())
	}
	own := []string{"nobody@" + w.Name() + ":create-network:app"}
	events := []string{
		"events", "--since", "1h", "--until", "0s", "--filter", "kind=audit", "--filter", "network=app",
		"--format", "{{.Attributes.user}}@{{.Attributes.node}}:{{.Attributes.operation}}:{{.Name}}",
	}
	for _, m := range env.Managers() {
		env.awaitLines(m, append(want, own...), events...)
	}
	env.awaitLines(w, own, events...)
	out := env.heddle(env.Host(1), "events", "--since", "1h", "--until", "0s", "--filter", "user=root")
	for _, operation := range []string{"init", "create-token", "join"} {
		if !regexp.MustCompile("audit committed .*operation=" + operation + ", .*user=root").MatchString(out) {
			t.Errorf("no event attributes %s to root:\n%s", operation, out)
		}
	}

	env.stopDaemons(env.Managers()...)
	env.startDaemons(env.Managers()...)
	for _, m := range env.Managers() {
		env.awaitLines(m, append(want, own...), append(events, "--local")...)
	}
	if err := errors.Join(w.StopDaemon(), w.StartDaemon()); err != nil { // restore the original configuration
		t.Error(err)
	}
}

func TestDockerTagsAndImageLabels(t *testing.T) {
	t.Parallel()
	needDocker(t)
	base := startCluster(t, cluster.Config{Managers: 1})
	env, h := base.startEngines(base.Hosts()), base.Host(1)
	env.heddle(h, "network", "create", "app")
	env.awaitDockerNetworks(h, "app")
	env.docker(h, "create", "--name", "base", "--network", "none", dockerd.Busybox, "true")
	env.docker(h, "commit", "--change", "LABEL heddle.service=shop heddle.tags=admin", "base", "labelled")
	env.writeFile(h, "/run/shop.yml", `services:
  api:
    image: busybox
    pull_policy: never
    stop_signal: SIGKILL
    command: sleep 1000
    labels: {heddle.service: shop}
    networks: {app: {driver_opts: {heddle.tags: "api,web"}}}
networks: {app: {external: true}}
`)
	env.sh(h, "docker compose -p shop -f /run/shop.yml up -d")
	env.docker(h, "run", "-d", "--name", "intruder", "--stop-signal", "KILL",
		"--network", "name=app,driver-opt=heddle.tags=job+batch", "labelled", "sleep", "1000")
	list := []string{"endpoint", "ls", "--format", tagFormat + "{{.Service}}"}
	env.awaitLines(h, []string{"shop-api-1[api][web]shop", "intruder[batch][job]shop"}, list...)

	env.applyRestrictions(h, "app", allowAll)
	env.awaitLines(h, []string{"shop-api-1[api][web]shop", "intruder[batch][job]"}, list...)
	env.awaitProblem(h, "ignoring the labels heddle.service, heddle.tags of container intruder", true)
	env.docker(h, "rm", "-f", "intruder", "shop-api-1")
	env.awaitProblem(h, "ignoring the labels", false)
}

//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/released"
	"github.com/heddle-net/heddle/overlay"
)

// moveBehindNAT calls Lab.NAT and marks the hosts as modified.
func (env testEnv) moveBehindNAT(kind lab.NATKind, router *lab.Host, hosts ...*lab.Host) {
	env.t.Helper()
	env.markModified(router)
	for _, h := range hosts {
		env.markModified(h)
	}
	if err := env.NAT(kind, router, hosts...); err != nil {
		env.t.Fatal(err)
	}
}

// waitForOutput waits until the output of a heddle command on h contains all of want.
func (env testEnv) waitForOutput(h *lab.Host, args []string, want ...string) {
	env.t.Helper()
	env.waitFor(slowTimeout, fmt.Sprint(h.Name(), ": heddle ", args), func(ctx context.Context) error {
		out, err := env.Do(ctx, h, args...)
		for _, w := range want {
			if err == nil && !strings.Contains(out, w) {
				err = fmt.Errorf("the output lacks %q:\n%s", w, out)
			}
		}
		return err
	})
}

// waitForDiagnosis waits until the output of `heddle doctor` on h contains all of want, whatever its
// exit code is.
func (env testEnv) waitForDiagnosis(h *lab.Host, flags string, want ...string) {
	env.t.Helper()
	env.waitFor(slowTimeout, h.Name()+": heddle doctor "+flags, func(context.Context) error {
		out := env.shell(h.Name(), "heddle doctor "+flags)
		for _, w := range want {
			if !strings.Contains(out, w) {
				return fmt.Errorf("the output lacks %q:\n%s", w, out)
			}
		}
		return nil
	})
}

// waitForGossip waits until each of the hosts lists all the others as alive.
func (env testEnv) waitForGossip(hosts ...*lab.Host) {
	env.t.Helper()
	for _, h := range hosts {
		var want []string
		for _, peer := range hosts {
			if peer != h {
				want = append(want, peer.Name()+" alive,")
			}
		}
		env.waitForOutput(h, []string{"status", "--format", "{{range .Peers}}{{.Name}} {{.State}},{{end}}"}, want...)
	}
}

// Workers behind NAT are full members. Two of them share a public address, two have the same private
// address, and one cannot send UDP.
func TestNATedWorkers(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 1, Workers: 1, Spare: 5})
	m, cloud, home, sibling, office := env.Host(1), env.Host(2), env.Host(3), env.Host(4), env.Host(5)
	homeRouter, officeRouter := env.Host(6), env.Host(7)
	env.moveBehindNAT(lab.SymmetricNAT, homeRouter, home, sibling)
	env.moveBehindNAT(lab.NoUDPNAT, officeRouter, office)
	if err := env.Form(t.Context()); err != nil {
		t.Fatal(err)
	}
	token := env.heddle(m, "token", "create", "worker", "-q")
	for _, h := range []*lab.Host{home, sibling, office} {
		out := env.shell(h.Name(), "heddle join "+m.Addr().String()+" --token "+token)
		if !strings.Contains(out, "joined the cluster as a worker") || !strings.Contains(out, "this node is behind NAT") {
			t.Fatalf("%s: %s", h.Name(), out)
		}
	}
	members := []*lab.Host{m, cloud, home, sibling, office}
	env.waitForGossip(members...)
	run := func(name string, step func(env testEnv)) {
		t.Run(name, func(t *testing.T) { step(testEnv{env.Cluster, t, env.finalChecks}) })
	}

	run("refusals", func(env testEnv) {
		env.heddleFails(m, 1, []string{"cannot promote node n3", "must be reachable"}, "node", "promote", "n3")
		env.heddle(m, "network", "create", "plain")
		env.heddleFails(home, 1, []string{"behind NAT", "network create --encrypted"}, "attach", "a", "--network", "plain")
		env.heddleFails(home, 1, []string{"behind NAT", "on a reachable node"}, "device", "add", "phone", "--network", "plain")
		env.heddleFails(m, 1, []string{"behind NAT", "network create --encrypted"}, "egress", "create", "out", "--network", "plain", "--node", "n3")
		env.heddle(m, "network", "rm", "plain")
		env.heddleFails(home, 1, []string{"heddle leave"}, "node", "update", "n3", "--advertise-addr", "eth0")
	})
	env.heddle(m, "network", "create", "blue", "--encrypted")
	env.heddle(m, "service", "create", "shop", "--network", "blue", "--port", "80", "--publish", "8080:80")
	env.heddle(office, "attach", "backend", "--network", "blue", "--service", "shop")
	env.serveIn(office, "backend")
	clients := []*lab.Host{cloud, home, sibling}
	for _, h := range clients {
		env.heddle(h, "attach", "client-"+h.Name(), "--network", "blue")
	}
	// served waits until a request gets the backend's response, which ends with suffix.
	served := func(env testEnv, h *lab.Host, workload, at, suffix string) {
		env.t.Helper()
		env.waitFor(slowTimeout, "GET "+at+" from "+h.Name(), func(context.Context) error {
			out, err := env.httpGet(h, workload, at)
			if err == nil && (!strings.HasPrefix(out, "from backend, ") || !strings.HasSuffix(out, suffix)) {
				err = fmt.Errorf("got %q", out)
			}
			return err
		})
	}
	run("DNS, services and ingress", func(env testEnv) {
		for _, h := range clients {
			served(env, h, "client-"+h.Name(), "backend", "")
			served(env, h, "client-"+h.Name(), "shop", "")
		}
		served(env, homeRouter, "", cloud.Addr().String()+":8080", " asked by "+homeRouter.Addr().String())
		env.waitForOutput(m, []string{"trace", "client-n3", "backend", "--port", "80"}, "backend on n5")
	})
	run("queries", func(env testEnv) {
		env.waitForOutput(m, []string{"node", "ls", "--format", "{{.Name}} {{.Addr}} {{.Status}}"},
			"n3 NAT ready", "n4 NAT ready", "n5 NAT ready")
		env.waitForDiagnosis(office, "-v", "NATed nodes are reached through n1, n2", "reachable: n1, n2, n3, n4")
		env.waitForDiagnosis(m, "--cluster -v", "reachable: n1, n2, n4, n5", "reachable: n1, n2, n3, n4")
	})
	run("key rotation", func(env testEnv) {
		var all sync.WaitGroup
		for _, h := range []*lab.Host{m, office} {
			all.Go(func() {
				if _, err := env.Do(env.t.Context(), h, "key", "rotate"); err != nil {
					env.t.Error(err)
				}
			})
		}
		all.Wait()
		env.waitForGossip(members...)
		served(env, home, "client-n3", "shop", "")
	})
	run("new public address", func(env testEnv) {
		if err := env.SetAddr(officeRouter, netip.MustParseAddr("192.168.77.107")); err != nil {
			env.t.Fatal(err)
		}
		env.waitForDiagnosis(home, "-v", "reachable: n1, n2, n4, n5")
		served(env, home, "client-n3", "shop", "")
	})
	run("a relay fails", func(env testEnv) {
		if err := cloud.KillDaemon(); err != nil {
			env.t.Fatal(err)
		}
		env.waitForDiagnosis(home, "-v", "n2, a relay for NATed nodes", "gossip over UDP: reachable on n1, n4, n5")
		served(env, home, "client-n3", "shop", "")
		if err := cloud.StartDaemon(); err != nil {
			env.t.Fatal(err)
		}
		env.waitForGossip(members...)
	})
	run("removal ends relay sessions", func(env testEnv) {
		sessions := func(want bool) func(context.Context) error {
			return func(ctx context.Context) error {
				out, err := cloud.Output(ctx, "ss", "-Htn", "state", "established", "sport", "=", ":5377", "dst", officeRouter.Addr().String())
				if got := strings.TrimSpace(out) != ""; err == nil && got != want {
					err = fmt.Errorf("connections from n5: %q", out)
				}
				return err
			}
		}
		env.heddle(office, "detach", "backend")
		env.waitFor(slowTimeout, "n5 is connected to n2", sessions(true))
		env.heddle(m, "node", "rm", "--force", "n5")
		env.waitFor(slowTimeout, "n2 has closed the sessions of n5", sessions(false))
	})
}

// A cluster never has both a NATed node and a node whose version cannot reach it.
func TestNATedWorkerAndReleasedVersion(t *testing.T) {
	t.Parallel()
	needRoot(t)
	dir, err := cluster.Bin()
	if err != nil {
		t.Fatal(err)
	}
	env := startHosts(t, cluster.Config{Managers: 1, Spare: 3, Lab: lab.Config{Bin: filepath.Dir(buildCommit(t, released.Level9))}})
	m, old, home, router := env.Host(1), env.Host(2), env.Host(3), env.Host(4)
	upgrade := func(h *lab.Host) {
		t.Helper()
		if err := h.StopDaemon(); err != nil {
			t.Fatal(err)
		}
		h.Install(filepath.Join(dir, "heddle"))
		if err := h.StartDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	env.moveBehindNAT(lab.HomeNAT, router, home)
	if err := env.Form(t.Context()); err != nil {
		t.Fatal(err)
	}
	join := []string{"join", m.Addr().String(), "--token", env.heddle(m, "token", "create", "worker", "-q")}
	upgrade(home)
	env.heddleFails(home, 1, []string{"cannot join through NAT", "upgrade heddle on all nodes"}, join...)

	upgrade(m)
	env.waitForOutput(m, []string{"status", "--format", "{{.Level}}"}, fmt.Sprint(overlay.Level))
	env.heddle(old, join...)
	env.waitForOutput(m, []string{"node", "ls"}, released.Level9[:7])
	env.heddleFails(m, 1, []string{"adding a device requires feature level 10", "upgrade heddle on n2"}, "device", "add", "phone", "--network", "blue")
	env.heddleFails(home, 1, []string{"joining through a relay requires feature level 10", "upgrade heddle on n2"}, join...)

	env.heddle(old, "leave")
	env.heddle(home, join...)
	env.heddleFails(old, 1, []string{`cannot reach the cluster's NATed nodes \(n3\)`, "upgrade it"}, join...)

	upgrade(old)
	env.heddle(old, join...)
	env.waitForGossip(m, old, home)
}

// A NATed worker joins over a slow path, survives restarts, and can be told where its only relay is
// after that was restored on another host.
func TestNATedWorkerFindsItsRelay(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 1, Spare: 3})
	m, home, router, replacement := env.Host(1), env.Host(2), env.Host(3), env.Host(4)
	env.moveBehindNAT(lab.HomeNAT, router, home)
	env.markModified(m)
	env.markModified(replacement)
	wan, err := env.Route(false)
	if err != nil {
		t.Fatal(err)
	}
	defer wan.Close()
	must := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	connected := func(to *lab.Host) {
		t.Helper()
		env.waitForGossip(to, home)
		env.waitForDiagnosis(to, "-v", "reachable: n2")
		env.waitForDiagnosis(home, "-v", "connected to "+to.Name())
	}
	must(env.Form(t.Context()))
	wan.SetRoundTrip(250 * time.Millisecond)
	must(env.Join(t.Context(), home, env.heddle(m, "token", "create", "worker", "-q")))
	env.waitForGossip(m, home)
	wan.SetRoundTrip(0)

	must(home.StopDaemon(), m.StopDaemon(), home.StartDaemon(), m.StartDaemon())
	connected(m)

	backup, err := m.Output(t.Context(), "sh", "-c", "heddle backup --plain /run/backup >/dev/null && base64 -w0 /run/backup")
	must(err, m.StopDaemon())
	env.sh(replacement, "echo "+backup+" | base64 -d >/run/backup && heddle restore --yes /run/backup")
	// A node trusts an unknown manager only after it has been without one for a while.
	env.waitForOutput(home, []string{"node", "update", "n2", "--nodes", replacement.Addr().String()})
	connected(replacement)
}

//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/released"
	"github.com/heddle-net/heddle/internal/testenv"
)

const withConditions = `[[allow]]
from = ["tag:web,tag:prod,!tag:canary"]
to = ["tag:db"]
ports = ["80/tcp", "icmp"]

[[allow]]
from = ["*,!tag:guest"]
to = ["outside,!198.51.100.0/25"]
`

// checkPing checks that `policy check` and a ping from a workload both give a verdict. A command that
// changes tags has waited for the nodes, so a denial must hold at once.
func (env testEnv) checkPing(h *lab.Host, from string, to netip.Addr, allowed bool) {
	env.t.Helper()
	ping := fmt.Sprintf("ip netns exec %s ping -c 1 -W 0.3 %s", from, to)
	check := fmt.Sprintf("heddle policy check %s %s:icmp", from, to)
	if allowed {
		env.awaitShell(h, ping+" && "+check)
		return
	}
	env.sh(h, "! "+ping)
	env.awaitShell(h, check+" | grep 'denied: no rule'")
}

func TestTagsChangeUnderPolicy(t *testing.T) {
	t.Parallel()
	hosts := startCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	env, m, w := ingressEnv{hosts, hosts.Host(3)}, hosts.Host(1), hosts.Host(2)
	env.heddle(m, "network", "create", "net")
	env.heddle(m, "network", "create", "open")
	env.heddle(m, "service", "create", "store", "--network", "net", "--port", "80")
	env.startEchoBackend(m, "db", "--network", "net", "--service", "store")
	web := env.attach(w, "web", "net", "--tag", "web")
	db := env.endpoint(m, "db").IPv4.Addr()
	toDB := connSpec{ns: netnsPath(w, "web"), proto: "tcp", to: netip.AddrPortFrom(db, 80)}
	retag := func(h *lab.Host, name string, flags ...string) {
		t.Helper()
		env.heddle(h, append([]string{"endpoint", "update", name}, flags...)...)
	}

	env.enforce(m, "net", auditAll, m, w)
	env.awaitShell(w, fmt.Sprintf("ip netns exec web ping -c 1 %s && heddle flows net --denied | grep 'audited.*icmp'", db))
	env.enforce(m, "net", withConditions, m, w)
	env.awaitLines(w, []string{"net/enforce/2"}, "policy", "ls", "--format", "{{.Network}}/{{.Mode}}/{{.Rules}}")

	// The backend lacks its tag.
	const cutOff = "cuts off backends of service store"
	env.awaitProblem(w, cutOff, true)
	env.awaitFinding(m, "network policy", "warning", "n1/db")
	env.waitForOutput(w, []string{"service", "ps", "store"}, "cut off")
	retag(m, "db", "--tag-add", "db")
	env.awaitProblem(w, cutOff, false)
	env.awaitShell(w, "heddle service ps store --format '{{.CutOff}}' | grep false")

	env.checkPing(w, "web", db, false)
	retag(w, "web", "--tag-add", "prod")
	env.checkPing(w, "web", db, true)
	env.awaitShell(m, "heddle trace web db --port 80 | grep 'allowed by rule 1'")
	env.sh(m, "heddle flows net | grep audited && heddle flows net --denied >/run/denied && ! grep audited /run/denied")
	env.sh(m, `heddle flows net --since 1h | grep web && test -z "$(heddle flows net --since 2100-01-01T00:00:00 --format '{{.Verdict}}')"`)

	// An established connection survives an unrelated tag, and stops with an excluded one.
	held := env.holdConnections(toDB, "db")
	retag(w, "web", "--tag-add", "eu")
	env.checkStillServed("with another tag", held)
	retag(w, "web", "--tag-add", "canary")
	if got, _, err := requestOn(held[0]); err == nil {
		t.Errorf("a connection outlived its permission, and got %q", got)
	}
	env.awaitShell(m, "heddle trace web db --port 80 | grep 'dropped by the network'")
	env.awaitShell(m, "heddle events --since 1h --until 0s --filter kind=audit | grep 'web (added=canary,.*node=n2, operation=update-tags, user=root'")

	env.restartDaemon(w)
	env.checkPing(w, "web", db, false)
	retag(w, "web", "--tag-rm", "canary")
	env.checkPing(w, "web", db, true)
	if now := env.endpoint(w, "web"); now.IPv4 != web.IPv4 {
		t.Errorf("the address changed from %s to %s", web.IPv4, now.IPv4)
	}

	lan, internet := netip.MustParseAddr("198.51.100.127"), netip.MustParseAddr("198.51.100.128")
	env.sh(env.client, "ip route add local 198.51.100.0/24 dev lo")
	env.sh(w, "ip route add 198.51.100.0/24 via "+env.client.Addr().String())
	env.checkPing(w, "web", internet, true)
	env.checkPing(w, "web", lan, false)

	// A tag that the node may no longer assign grants nothing, but still excludes.
	retag(w, "web", "--tag-add", "guest,canary")
	env.enforce(m, "net", "[tags]\nguest = 'tier=data'\ncanary = 'tier=data'\n"+withConditions, m, w)
	env.checkPing(w, "web", internet, false)
	env.checkPing(w, "web", db, false)
	env.awaitShell(m, "heddle policy check web db:80 | grep denied")
	retag(w, "web", "--tag-rm", "guest,canary")
	env.heddleFails(w, 1, []string{"n2 may not assign tag guest"}, "endpoint", "update", "web", "--tag-add", "guest")
	env.checkPing(w, "web", db, true)

	env.heddle(w, "attach", "self", "--network", "net", "--host")
	env.sh(w, "! ping -c 1 -W 0.3 "+db.String())
	retag(w, "self", "--tag-add", "web,prod")
	env.awaitShell(w, "ping -c 1 -W 1 "+db.String())
}

// The release before conditions never runs with a policy that has them, and runs again once it is gone.
func TestConditionsKeepOldNodesOut(t *testing.T) {
	t.Parallel()
	needRoot(t)
	old := buildCommit(t, released.Level10)
	env := startCluster(t, cluster.Config{Managers: 1, Spare: 2})
	m, w, spare := env.Host(1), env.Host(2), env.Host(3)
	restartWith := func(h *lab.Host, binary string) error {
		if h.Daemon() != nil {
			env.must(h.StopDaemon())
		}
		h.Install(binary)
		return h.StartDaemon()
	}
	checkDowngradeFails := func(h *lab.Host) {
		t.Helper()
		if err := restartWith(h, old); err == nil || !strings.Contains(err.Error(), "version 3") {
			t.Fatalf("starting the old version on %s: got %v, want an error about the stored format", h.Name(), err)
		}
		if p := h.Daemon(); p != nil {
			<-p.Done()
		}
		env.must(restartWith(h, ""))
	}
	conditions := env.savePolicyFile(withConditions)
	plain := env.savePolicyFile("[[allow]]\nfrom = 'tag:web'\nto = 'tag:db'\n")
	join := func() []string {
		return []string{"join", m.Addr().String(), "--token", env.heddle(m, "token", "create", "worker", "-q")}
	}
	env.heddle(m, "network", "create", "net")
	db := env.attach(m, "db", "net").IPv4.Addr()

	// Without conditions, an old node takes part, and follows another node's change of tags.
	env.must(restartWith(w, old))
	env.heddle(w, join()...)
	env.heddle(m, "policy", "apply", "net", plain)
	env.attach(w, "web", "net", "--tag", "web", "--tag", "prod")
	env.heddle(m, "endpoint", "update", "db", "--tag-add", "db")
	env.checkPing(w, "web", db, true)
	env.heddleFails(m, 1, []string{"exclusions requires feature level 11", "upgrade heddle on n2"}, "policy", "apply", "net", conditions)

	env.must(restartWith(w, ""))
	env.waitFor(slowTimeout, "the policy is accepted after the upgrade", func(ctx context.Context) error {
		_, err := env.Do(ctx, m, "policy", "apply", "net", conditions)
		return err
	})
	env.awaitShell(w, "heddle policy show net --stale | grep canary")
	env.attach(w, "canary", "net", "--tag", "web,prod,canary") // which saves the network with its policy
	checkDowngradeFails(w)
	env.checkPing(w, "web", db, true)
	env.checkPing(w, "canary", db, false)

	env.heddle(spare, "network", "create", "own", "-d", "bridge")
	env.heddle(spare, "policy", "apply", "own", conditions)
	env.attach(spare, "job", "own")
	checkDowngradeFails(spare)
	env.heddle(spare, "policy", "rm", "own")
	env.must(restartWith(spare, old))
	env.heddleFails(spare, 1, []string{"n3 .*cannot enforce.*level 11"}, join()...)
	env.must(restartWith(spare, ""))
	env.heddle(spare, "detach", "job")
	env.heddle(spare, "network", "rm", "own")
	env.heddle(spare, join()...)

	env.heddle(m, "policy", "apply", "net", plain)
	env.waitFor(testenv.Timeout, "the worker has the plain policy", func(ctx context.Context) error {
		out, err := env.Do(ctx, w, "policy", "show", "net", "--stale")
		if strings.Contains(out, "canary") {
			return errors.New(out)
		}
		return err
	})
	env.must(restartWith(w, old))
	env.checkPing(w, "canary", db, true)

	// A node that was downgraded while it was offline is named.
	env.must(restartWith(w, ""))
	env.waitFor(slowTimeout, "the manager knows of the upgrade", func(ctx context.Context) error {
		_, err := env.Do(ctx, m, "policy", "apply", "net", conditions, "--dry-run")
		return err
	})
	env.must(w.StopDaemon())
	env.heddle(m, "policy", "apply", "net", conditions)
	env.must(restartWith(w, old))
	env.awaitProblem(m, "supports level 10) cannot read a policy", true)
	env.sh(w, "! ip netns exec canary ping -c 1 -W 0.3 "+db.String())
	env.must(restartWith(w, ""))
	env.awaitShell(w, "heddle policy show net --stale | grep canary")
}

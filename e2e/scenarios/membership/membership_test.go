//go:build linux

package membership

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

//heddle:tier core
func TestTokens(t *testing.T) {
	harness.Parallel(t) // mostly idle
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Spare: 2})
	h, a, b := env.Host(1), env.Host(2), env.Host(3)
	addr := h.Addr().String()
	join := env.Heddle(h, "init", "--advertise-addr", addr)
	if !strings.Contains(join, "heddle join "+addr+" --token HDL1-") {
		t.Errorf("init did not print a join command: %s", join)
	}
	good := env.Heddle(h, "token", "create", "worker", "-q")
	env.HeddleFails(a, 1, []string{"token"}, "join", addr, "--token", "HDL1-nonsense")
	last := good[len(good)-1]
	other := byte('A')
	if last == 'A' || last == 'a' {
		other = 'B'
	}
	env.HeddleFails(a, 1, []string{"token"}, "join", addr, "--token", good[:len(good)-1]+string(other))

	expired := env.Heddle(h, "token", "create", "worker", "-q", "--ttl", "1s")
	<-time.After(1100 * time.Millisecond) // let the token expire
	env.HeddleFails(a, 1, []string{"token", "expired", "token create"}, "join", addr, "--token", expired)

	singleUse := env.Heddle(h, "token", "create", "worker", "-q", "--uses", "1")
	env.Heddle(a, "join", addr, "--token", singleUse)
	env.HeddleFails(b, 1, []string{"token", "used", "token create"}, "join", addr, "--token", singleUse)

	var rows []struct{ ID, Role string }
	env.HeddleJSON(h, &rows, "token", "ls", "--format", "json")
	if out := env.Heddle(h, "token", "ls", "--no-trunc"); strings.Contains(out, good) {
		t.Error("token ls shows a secret")
	}
	for _, r := range rows {
		env.Heddle(h, "token", "revoke", r.ID)
	}
	env.HeddleFails(b, 1, []string{"token", "revoked|unknown|not valid"}, "join", addr, "--token", good)
	for _, h := range env.Hosts() {
		if strings.Contains(h.DaemonLog(), "HDL1-") {
			t.Errorf("%s has logged a token", h.Name())
		}
	}
	if out := env.Heddle(b, "status"); strings.Contains(strings.ToLower(out), "worker") {
		t.Errorf("the status of a rejected host shows it as a worker: %s", out)
	}
}

func TestJoinRejectsOtherClustersToken(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 2, Spare: 1})
	for _, h := range env.Managers() {
		env.Heddle(h, "init", "--advertise-addr", h.Addr().String())
	}
	token := env.Heddle(env.Host(1), "token", "create", "worker", "-q")
	env.HeddleFails(env.Host(3), 1, []string{"another cluster|other cluster"}, "join", env.Host(2).Addr().String(), "--token", token)
}

func TestJoinReportsUnreachableManager(t *testing.T) {
	harness.Parallel(t) // mostly idle
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Spare: 1})
	env.Heddle(env.Host(1), "init", "--advertise-addr", env.Host(1).Addr().String())
	token := env.Heddle(env.Host(1), "token", "create", "worker", "-q")
	env.HeddleFails(env.Host(2), 1, []string{"192.168.77.99"}, "join", "192.168.77.99", "--token", token)
	if err := env.Partition(env.Hosts()[:1], env.Hosts()[1:]); err != nil {
		t.Fatal(err)
	}
	env.HeddleFails(env.Host(2), 1, []string{"192.168.77.1", "5377"}, "join", "192.168.77.1", "--token", token)
	if err := env.Heal(); err != nil {
		t.Fatal(err)
	}
	env.WaitFor(testenv.Timeout, "join succeeds after the partition heals", func(ctx context.Context) error {
		_, err := env.Do(ctx, env.Host(2), "join", "192.168.77.1", "--token", token)
		return err
	})
}

func TestInitRejectsAmbiguousAddress(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.Sh(h, "ip addr add 172.20.0.7/24 dev eth0")
	_, err := env.Do(t.Context(), h, "init")
	e, ok := err.(*lab.ExitError)
	if !ok {
		t.Fatalf("init did not reject the ambiguous address: %v", err)
	}
	for _, want := range []string{"heddle init --advertise-addr 192.168.77.1", "heddle init --advertise-addr 172.20.0.7"} {
		if !strings.Contains(e.Stderr, want) {
			t.Errorf("the error does not suggest %q: %s", want, e.Stderr)
		}
	}
	env.Heddle(h, "init", "--advertise-addr", "192.168.77.1")
}

func TestInitDetectsAddress(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1})
	if out := env.Heddle(env.Host(1), "init"); !strings.Contains(out, "heddle join 192.168.77.1 ") {
		t.Errorf("init printed %s", out)
	}
}

//heddle:tier core
func TestNodeLifecycle(t *testing.T) {
	harness.Parallel(t) // mostly idle
	env := harness.StartCluster(t, cluster.Config{Managers: 3, Workers: 2})
	m, leaver, lost := env.Host(1), env.Host(4), env.Host(5)
	net := env.CreateNetwork(m)
	env.Attach(leaver, "here", net)
	gone := env.Attach(lost, "there", net)
	env.Attach(m, "observer", net)

	env.HeddleFails(leaver, 1, []string{"here", "--force|detach"}, "leave")
	env.Heddle(leaver, "detach", "here")
	env.Heddle(leaver, "leave")
	awaitNodeCount(env, m, 4)
	if out, _ := leaver.Output(t.Context(), "ip", "netns", "list"); strings.Contains(out, "heddle-") {
		t.Errorf("namespaces remain after leave: %s", out)
	}
	env.HeddleFails(leaver, 1, []string{"not in a cluster"}, "node", "ls")

	if err := lost.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	env.WaitFor(testenv.Timeout, "the killed node is removed", func(ctx context.Context) error {
		_, err := env.Do(ctx, m, "node", "rm", lost.Name())
		return err
	})
	awaitNodeCount(env, m, 3)
	env.WaitFor(testenv.Timeout, "the removed node's FDB entries are deleted", func(ctx context.Context) error {
		out, err := m.Output(ctx, "sh", "-c", "for n in $(ls /run/netns | grep heddle-); do ip netns exec $n bridge fdb show; done")
		if err == nil && strings.Contains(out, gone.MAC) {
			err = fmt.Errorf("%s", out)
		}
		return err
	})

	env.Heddle(m, "node", "demote", "n3")
	env.AwaitRole(m, "n3", "worker")
	env.Heddle(m, "node", "promote", "n3")
	env.AwaitRole(m, "n3", "manager")
	token := env.Heddle(m, "token", "create", "worker", "-q")
	env.Heddle(leaver, "join", m.Addr().String(), "--token", token)
	awaitNodeCount(env, m, 4)
	e := env.Attach(leaver, "back", net)
	env.CheckReachable(m, "observer", e)
}

// A running node that is forcibly removed tears down its overlays, even if its daemon is killed
// first. The daemon starts again, and the node can leave and rejoin.
func TestRemovedNodeCanRejoin(t *testing.T) {
	harness.Parallel(t) // mostly idle
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, removed := env.Host(1), env.Host(2)
	net := env.CreateNetwork(m)
	env.Attach(m, "observer", net)
	env.Attach(removed, "there", net)
	env.Heddle(m, "node", "rm", "--force", removed.Name())
	env.WaitFor(testenv.Timeout, "the node learns of its removal", func(ctx context.Context) error {
		s, err := env.Do(ctx, removed, "status")
		if err == nil && !strings.Contains(s, "was removed") {
			err = fmt.Errorf("%s", s)
		}
		return err
	})
	if err := removed.StopDaemon(); err != nil { // the removal has been saved by now
		t.Fatal(err)
	}
	env.Sh(removed, "ip netns add heddle-left && ip -n heddle-left link set lo alias heddle:left") // simulate an interrupted teardown
	if err := removed.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.HeddleFails(removed, 1, []string{"was removed", "leave --force"}, "network", "ls")
	env.HeddleFails(removed, 1, []string{"was removed", "leave --force"}, "init")
	if s := env.Heddle(removed, "status"); !strings.Contains(s, "was removed") || !strings.Contains(s, "leave --force") {
		t.Errorf("status does not explain the removal: %s", s)
	}
	env.WaitFor(testenv.Timeout, "the overlays are removed", func(ctx context.Context) error {
		return removed.Run(ctx, "sh", "-c", "! ls /run/netns | grep heddle-")
	})
	env.Heddle(removed, "leave", "--force")
	env.Heddle(removed, "join", m.Addr().String(), "--token", env.Heddle(m, "token", "create", "worker", "-q"))
	env.CheckReachable(m, "observer", env.Attach(removed, "back", net))
}

// A promoted node that cannot reach a manager keeps retrying to get its new certificate. In an idle
// cluster, no state change would trigger another attempt.
func TestPromotionRetriesUnreachableManagers(t *testing.T) {
	harness.Parallel(t) // mostly idle
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, b := env.Host(1), env.Host(2)
	env.Sh(b, `nft 'add table inet silent; add chain inet silent out { type filter hook output priority 0; }; add rule inet silent out tcp dport 5377 ct state new drop'`)
	env.Heddle(m, "node", "promote", b.Name())
	env.WaitFor(testenv.Timeout, "the first attempt fails", func(context.Context) error {
		if !strings.Contains(b.DaemonLog(), "failed to get a certificate for the new role") {
			return errors.New("not yet")
		}
		return nil
	})
	env.Sh(b, "nft delete table inet silent")
	awaitVoter(env, m, b.Name())
}

// awaitVoter waits until h lists a promoted node as a manager that can vote.
func awaitVoter(env harness.Env, h *lab.Host, name string) {
	env.T.Helper()
	env.WaitFor(testenv.Timeout, name+" as a reachable manager", func(ctx context.Context) error {
		var rows []cluster.Node
		err := env.JSON(ctx, h, &rows, "node", "inspect", name)
		if err == nil && rows[0].ManagerStatus != "Reachable" {
			err = fmt.Errorf("%+v", rows)
		}
		return err
	})
}

// A manager is down while another is replaced, which is refused until the replacement can vote. When
// the leader fails as well, the absent one returns and forms a quorum with the replacement, although
// its own log does not list that one.
func TestQuorumAfterMissedPromotion(t *testing.T) {
	harness.Parallel(t) // mostly idle
	env := harness.StartCluster(t, cluster.Config{Managers: 3, Workers: 1})
	first, absent, replaced, promoted := env.Host(1), env.Host(2), env.Host(3), env.Host(4)
	if err := absent.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	env.HeddleFails(first, 1, []string{"no quorum without n3", "no response from n2"}, "node", "demote", replaced.Name())
	env.HeddleFails(replaced, 1, []string{"no quorum without n3"}, "leave")

	env.Heddle(first, "node", "promote", promoted.Name())
	awaitVoter(env, first, promoted.Name())
	env.Heddle(first, "node", "demote", replaced.Name())
	env.AwaitRole(first, replaced.Name(), "worker")
	env.Heddle(first, "network", "create", "before")

	if err := errors.Join(first.KillDaemon(), absent.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	env.WaitFor(harness.SlowTimeout, "a leader", func(ctx context.Context) error {
		_, err := env.Do(ctx, absent, "token", "create", "worker", "-q")
		return err
	})
	env.Attach(absent, "a", "before")
	env.CheckReachable(absent, "a", env.Attach(promoted, "b", "before"))
	if err := first.StartDaemon(); err != nil {
		t.Fatal(err)
	}
}

func TestLastManagerCannotLeave(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	env.HeddleFails(env.Host(1), 1, []string{"last manager"}, "leave")
	env.HeddleFails(env.Host(1), 1, []string{"last manager"}, "node", "demote", "n1")
}

// awaitNodeCount waits until a host lists want nodes.
func awaitNodeCount(env harness.Env, h *lab.Host, want int) {
	env.T.Helper()
	env.WaitFor(testenv.Timeout, "the node count", func(ctx context.Context) error {
		var rows []cluster.Node
		if err := env.JSON(ctx, h, &rows, "node", "ls", "--format", "json"); err != nil {
			return err
		}
		if len(rows) != want {
			return fmt.Errorf("%d nodes, want %d", len(rows), want)
		}
		return nil
	})
}

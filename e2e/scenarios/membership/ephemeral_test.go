//go:build linux

package membership

import (
	"context"
	"fmt"
	"regexp"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// ephemeralEnv is a manager with ephemeral workers, each of which has a workload of its own name.
type ephemeralEnv struct {
	harness.Env
	token string
}

func startEphemeral(t *testing.T, after string, workers, spare int) ephemeralEnv {
	env := ephemeralEnv{Env: harness.StartCluster(t, cluster.Config{Managers: 1, Spare: workers + spare})}
	env.token = env.Heddle(env.Host(1), "token", "create", "worker", "-q", "--ttl", "0", "--label", "zone=a", "--ephemeral", after)
	env.Heddle(env.Host(1), "network", "create", "blue")
	for _, h := range env.Spare()[:workers] {
		env.launch(h)
	}
	return env
}

func (env ephemeralEnv) check(err error) {
	env.T.Helper()
	if err != nil {
		env.T.Fatal(err)
	}
}

func (env ephemeralEnv) launch(h *lab.Host) {
	env.T.Helper()
	env.check(env.Join(env.T.Context(), h, env.token))
	env.Heddle(h, "attach", h.Name(), "--network", "blue")
}

func (env ephemeralEnv) awaitMatch(h *lab.Host, pattern string, args ...string) {
	env.T.Helper()
	env.WaitFor(90*time.Second, pattern, func(ctx context.Context) error {
		out, err := env.Do(ctx, h, args...)
		if !regexp.MustCompile(pattern).MatchString(out) {
			return fmt.Errorf("got %s (%v)", out, err)
		}
		return nil
	})
}

//heddle:tier release
func TestEphemeralWorkersExpire(t *testing.T) {
	harness.Parallel(t)
	env := startEphemeral(t, "10s", 4, 0)
	m, live, stopped, unprobed, gone := env.Host(1), env.Host(2), env.Host(3), env.Host(4), env.Host(5)
	env.awaitMatch(m, `never +10s +zone=a`, "token", "ls")
	env.Heddle(m, "network", "create", "own")
	env.Heddle(unprobed, "detach", "n4")
	env.Heddle(unprobed, "attach", "alone", "--network", "own")
	survivor, freed := env.Endpoint(stopped, "n3"), env.Endpoint(gone, "n5").IPv4.Addr().String()

	// The pause lasts 24 hours beyond the duration, so 23h shows that the duration has passed.
	env.check(env.Partition(env.Managers(), env.Spare()))
	env.awaitMatch(m, `(?s)(paused for up to 23h: the leader reaches no other node.*){4}`, "node", "ls")
	env.awaitMatch(m, `ephemeral nodes are unreachable \(n2, n3, n4, n5\)`, "status")
	env.check(env.Heal())
	env.awaitMatch(m, `(?s)(ready.*){5}`, "node", "ls")

	env.check(stopped.KillDaemon())
	env.check(unprobed.KillDaemon())
	env.awaitMatch(m, `n3 .*still reaches its workloads\n.* n4 .*its host is up`, "node", "ls")
	env.check(env.Cut(gone))
	env.awaitMatch(m, `^n1\nn2\nn3\nn4$`, "node", "ls", "--format", "{{.Name}}")
	env.CheckReachable(live, "n2", survivor)
	env.check(stopped.StartDaemon())
	env.check(unprobed.StartDaemon())
	env.awaitMatch(m, `(?s)kept.*expiring +n5.*expired +n5`, "events", "--since", "1h", "--until", "0s")
	env.awaitMatch(live, freed, "attach", "heir", "--network", "blue", "--ip", freed)

	env.check(env.Lab.Join(gone))
	env.awaitMatch(gone, "this node was removed from the cluster", "status")
	env.Heddle(gone, "leave", "--force")
	env.launch(gone)
	env.CheckReachable(live, "n2", env.Endpoint(gone, "n5"))
}

//heddle:tier release
func TestEphemeralWorkersAreReplaced(t *testing.T) {
	harness.Parallel(t)
	env := startEphemeral(t, "1h", 3, 1)
	m, live, cutOff, namesake := env.Host(1), env.Host(2), env.Host(3), env.Host(5)

	env.check(namesake.Run(t.Context(), "hostname", "n3"))
	env.CheckFailure(env.Join(t.Context(), namesake, env.token), 1, []string{"already exists"})
	env.check(env.Cut(cutOff))
	powerOn, err := env.PowerOff(env.Host(4))
	env.check(err)

	sameAddr, err := powerOn(t.Context())
	env.check(err)
	env.check(sameAddr.Run(t.Context(), "find", "/var/lib/heddle", "-mindepth", "1", "-delete"))
	env.check(sameAddr.StartDaemon())
	env.awaitMatch(sameAddr, "NAME", "network", "ls")
	env.Before[sameAddr] = env.Inventory(sameAddr)
	env.launch(sameAddr)
	env.CheckReachable(live, "n2", env.Endpoint(sameAddr, "n4"))

	env.launch(namesake)
	env.CheckReachable(live, "n2", env.Endpoint(namesake, "n5"))
	env.awaitMatch(m, `n3-old-\w+ .* in 5\dm`, "node", "ls")

	// The node that has lost its name was only cut off, and keeps its workload.
	env.check(env.Lab.Join(cutOff))
	env.awaitMatch(m, `n3-old-\w+ .* ready`, "node", "ls")
	env.awaitMatch(cutOff, `n3-old-`, "status")
	env.CheckReachable(live, "n2", env.Endpoint(cutOff, "n3"))
}

//go:build linux

package diagnostics

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// awaitLogLines waits until the daemon's log, from offset since, has exactly one line for each
// pattern in required, at most one for each pattern in optional, and no other lines.
func awaitLogLines(ctx context.Context, h *lab.Host, since int, required, optional []string) error {
	return cluster.Eventually(ctx, testenv.Timeout, func(context.Context) error {
		rest := h.DaemonLog()[since:]
		var bad []error
		for i, p := range slices.Concat(required, optional) {
			line := regexp.MustCompile("(?m)^.*" + p + ".*\n")
			if n := len(line.FindAllString(rest, -1)); n > 1 || n < 1 && i < len(required) {
				bad = append(bad, fmt.Errorf("%d lines match %q", n, p))
			}
			rest = line.ReplaceAllString(rest, "")
		}
		if rest != "" {
			bad = append(bad, fmt.Errorf("unexpected lines:\n%s", rest))
		}
		return errors.Join(bad...)
	})
}

// The log is enough to tell an operator that quorum is lost and what to do. Each event is one line,
// and nothing else is logged.
func TestQuorumLossIsLogged(t *testing.T) {
	env := harness.StartCluster(t, cluster.Config{Managers: 3, Workers: 2})
	leader, err := env.Leader(t.Context(), env.Host(1))
	if err != nil {
		t.Fatal(err)
	}
	var killed []*lab.Host
	var allowed []string
	for _, h := range env.Managers() {
		if h != leader {
			killed = append(killed, h)
			allowed = append(allowed, "node "+h.Name()+" is not responding", "node "+h.Name()+" is down",
				"node "+h.Name()+" is reachable again")
		}
	}
	observers, since := []*lab.Host{leader, env.Workers()[0]}, map[*lab.Host]int{}
	awaitLine := func(h *lab.Host, text string) {
		env.WaitFor(testenv.Timeout, h.Name()+" logs "+text, func(context.Context) error {
			if !strings.Contains(h.DaemonLog(), text) {
				return errors.New("not logged yet")
			}
			return nil
		})
	}
	// Events are logged with a delay, but in order, so this one follows those of the cluster's start.
	// Workers do not log it, and may still log that the other worker has joined.
	awaitLine(leader, "network "+env.CreateNetwork(leader)+" was created")
	allowed = append(allowed, "node "+env.Workers()[1].Name()+" joined")
	for _, h := range observers {
		awaitLine(h, "is the Raft leader")
		since[h] = len(h.DaemonLog())
	}
	for _, h := range killed {
		if err := h.KillDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	lost := []string{"the managers have no quorum: of 3, these are unreachable: .*heddle recover"}
	for _, h := range observers {
		if err := awaitLogLines(t.Context(), h, since[h], lost, allowed); err != nil {
			t.Errorf("%s: %v", h.Name(), err)
		}
	}
	out := env.Heddle(observers[1], "events", "--since", "1m", "--until", "0s", "--filter", "kind=quorum")
	if !strings.Contains(out, "quorum lost") {
		t.Errorf("a worker's events do not report the quorum loss: %q", out)
	}
	for _, h := range killed {
		if err := h.StartDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	recovered := append(lost, "the managers have a quorum again", "is the Raft leader")
	for _, h := range observers {
		if err := awaitLogLines(t.Context(), h, since[h], recovered, allowed); err != nil {
			t.Errorf("%s: %v", h.Name(), err)
		}
	}
	for _, h := range env.Hosts() {
		if noise := regexp.MustCompile("(?m)^.*(raft|memberlist): .*$").FindString(h.DaemonLog()); noise != "" {
			t.Errorf("%s: a library's log line was not filtered: %s", h.Name(), noise)
		}
	}
	if out = env.Heddle(leader, "events", "--since", "1m", "--until", "0s", "--filter", "kind=quorum"); strings.Count(out, "\n") != 1 {
		t.Errorf("want two quorum events, got\n%s", out)
	}
}

// Events from any node are streamed live on every other node, and can be listed while a node hangs.
func TestEventsOfAllNodes(t *testing.T) {
	env := harness.SharedCluster(t)
	a, b := env.Workers()[0], env.Workers()[1]
	stream, err := os.Create(filepath.Join(t.TempDir(), "events"))
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	name := env.CreateNetwork(a)
	follower, err := b.Start(lab.Command{
		Args:   []string{"heddle", "events", "--since", "10s", "--filter", "network=" + name, "--format", "{{.Node}} {{.Kind}} {{.Action}} {{.Name}}"},
		Stdout: stream, Stderr: stream,
	})
	if err != nil {
		t.Fatal(err)
	}
	var want []string
	expect := func(events ...string) {
		t.Helper()
		want = append(want, events...)
		env.WaitFor(testenv.Timeout, "the events of another node", func(context.Context) error {
			text, err := os.ReadFile(stream.Name())
			lines := strings.Split(strings.TrimSpace(string(text)), "\n")
			if err == nil && (len(lines) != len(want) || !slices.EqualFunc(lines, want, strings.HasSuffix)) {
				err = fmt.Errorf("got events\n%s\nwant %q", text, want)
			}
			return err
		})
	}
	env.Heddle(a, "service", "create", "shop", "--network", name)
	expect("network created "+name, "service created shop")
	env.Heddle(a, "attach", "web", "--network", name, "--service", "shop")
	expect(a.Name()+" endpoint attached web", "backend in web")
	if err := a.Run(t.Context(), "sh", "-c", "for ns in $(ip netns | grep -o '^heddle-[^ ]*'); do ip netns exec $ns nft flush ruleset; done"); err != nil {
		t.Fatal(err)
	}
	env.WaitFor(testenv.Timeout, "an event names the process that changed the rules", func(ctx context.Context) error {
		out, err := env.Do(ctx, env.Host(1), "events", "--since", "10s", "--until", "0s", "--filter", "kind=repaired", "--filter", "node="+a.Name())
		if err == nil && !strings.Contains(out, "by=nft") {
			err = fmt.Errorf("got events %q", out)
		}
		return err
	})
	env.Heddle(a, "detach", "web", "--grace", "0s")
	env.Heddle(a, "service", "rm", "shop")
	if err := follower.Signal(syscall.SIGINT); err != nil {
		t.Error(err)
	}
	if err := follower.Wait(t.Context()); err != nil {
		t.Errorf("heddle events failed after SIGINT: %v", err)
	}

	if err := a.PauseDaemon(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = a.ContinueDaemon() }()
	for _, h := range []*lab.Host{b, env.Host(1)} {
		out := env.Heddle(h, "events", "--since", "1h", "--until", "0s", "--filter", "name="+name)
		if !strings.Contains(out, "network created") {
			t.Errorf("%s: the events are %q", h.Name(), out)
		}
	}
}

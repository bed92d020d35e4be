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
	"syscall"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// logged waits until a host's daemon has said what it must since a place in its log. It may say some
// other things, each of all once, and nothing else.
func logged(ctx context.Context, h *lab.Host, since int, must, may []string) error {
	return cluster.Eventually(ctx, testenv.Timeout, func(context.Context) error {
		rest := h.DaemonLog()[since:]
		var bad []error
		for i, p := range slices.Concat(must, may) {
			line := regexp.MustCompile("(?m)^.*" + p + ".*\n")
			if n := len(line.FindAllString(rest, -1)); n > 1 || n < 1 && i < len(must) {
				bad = append(bad, fmt.Errorf("%d lines say %q", n, p))
			}
			rest = line.ReplaceAllString(rest, "")
		}
		if rest != "" {
			bad = append(bad, fmt.Errorf("there is also:\n%s", rest))
		}
		return errors.Join(bad...)
	})
}

// An operator who reads the log alone knows that there is no quorum any more, and what to do: each
// thing is one line, and there are no others.
func TestTheLogSaysWhatHappened(t *testing.T) {
	w := common(t)
	leader, err := w.Leader(t.Context(), w.Host(1))
	if err != nil {
		t.Fatal(err)
	}
	var gone []*lab.Host
	var silent []string
	for _, h := range w.Managers() {
		if h != leader {
			gone = append(gone, h)
			silent = append(silent, "node "+h.Name()+" does not answer", "node "+h.Name()+" is dead",
				"node "+h.Name()+" answers again")
		}
	}
	told, since := []*lab.Host{leader, w.Workers()[0]}, map[*lab.Host]int{}
	for _, h := range told {
		w.soon(testenv.Timeout, "the log of "+h.Name()+" says who leads", func(context.Context) error {
			if !strings.Contains(h.DaemonLog(), "leads the managers") {
				return errors.New("it does not")
			}
			return nil
		})
		since[h] = len(h.DaemonLog())
	}
	for _, h := range gone {
		if err := h.KillDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	lost := []string{"the managers have no quorum: of 3, these do not answer: .*heddle recover"}
	for _, h := range told {
		if err := logged(t.Context(), h, since[h], lost, silent); err != nil {
			t.Errorf("%s: %v", h.Name(), err)
		}
	}
	out := w.ok(told[1], "events", "--since", "1m", "--until", "0s", "--filter", "kind=quorum")
	if !strings.Contains(out, "quorum lost") {
		t.Errorf("without a quorum a worker's events are %q", out)
	}
	for _, h := range gone {
		if err := h.StartDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	back := append(lost, "the managers have a quorum again", "leads the managers")
	for _, h := range told {
		if err := logged(t.Context(), h, since[h], back, silent); err != nil {
			t.Errorf("%s: %v", h.Name(), err)
		}
	}
	for _, h := range w.Hosts() {
		if noise := regexp.MustCompile("(?m)^.*(raft|memberlist): .*$").FindString(h.DaemonLog()); noise != "" {
			t.Errorf("%s: a library speaks: %s", h.Name(), noise)
		}
	}
	if out = w.ok(leader, "events", "--since", "1m", "--until", "0s", "--filter", "kind=quorum"); strings.Count(out, "\n") != 1 {
		t.Errorf("the events of the quorum are\n%s", out)
	}
}

// What happens on any node is told on every other as it happens, and also while one hangs.
func TestEventsOfAllNodes(t *testing.T) {
	w := common(t)
	a, b := w.Workers()[0], w.Workers()[1]
	heard, err := os.Create(filepath.Join(t.TempDir(), "events"))
	if err != nil {
		t.Fatal(err)
	}
	defer heard.Close()
	name := w.network(a)
	follower, err := b.Start(lab.Command{
		Args:   []string{"heddle", "events", "--since", "10s", "--filter", "network=" + name, "--format", "{{.Node}} {{.Kind}} {{.Action}} {{.Name}}"},
		Stdout: heard, Stderr: heard,
	})
	if err != nil {
		t.Fatal(err)
	}
	var want []string
	hears := func(news ...string) {
		t.Helper()
		want = append(want, news...)
		w.soon(testenv.Timeout, "the events of another node", func(context.Context) error {
			text, err := os.ReadFile(heard.Name())
			lines := strings.Split(strings.TrimSpace(string(text)), "\n")
			if err == nil && (len(lines) != len(want) || !slices.EqualFunc(lines, want, strings.HasSuffix)) {
				err = fmt.Errorf("told is\n%s\nwant %q", text, want)
			}
			return err
		})
	}
	w.ok(a, "service", "create", "shop", "--network", name)
	hears("network created "+name, "service created shop")
	w.ok(a, "attach", "web", "--network", name, "--service", "shop")
	hears(a.Name()+" endpoint attached web", "backend in web")
	if err := a.Run(t.Context(), "sh", "-c", "for ns in $(ip netns | grep -o '^heddle-[^ ]*'); do ip netns exec $ns nft flush ruleset; done"); err != nil {
		t.Fatal(err)
	}
	w.soon(testenv.Timeout, "who changed the kernel's rules", func(ctx context.Context) error {
		out, err := w.Do(ctx, w.Host(1), "events", "--since", "10s", "--until", "0s", "--filter", "kind=repaired", "--filter", "node="+a.Name())
		if err == nil && !strings.Contains(out, "by=nft") {
			err = fmt.Errorf("told is %q", out)
		}
		return err
	})
	w.ok(a, "detach", "web", "--grace", "0s")
	w.ok(a, "service", "rm", "shop")
	if err := follower.Signal(syscall.SIGINT); err != nil {
		t.Error(err)
	}
	if err := follower.Wait(t.Context()); err != nil {
		t.Errorf("interrupted events end with: %v", err)
	}

	if err := a.PauseDaemon(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = a.ContinueDaemon() }()
	for _, h := range []*lab.Host{b, w.Host(1)} {
		out := w.ok(h, "events", "--since", "1h", "--until", "0s", "--filter", "name="+name)
		if !strings.Contains(out, "network created") {
			t.Errorf("%s: the events are %q", h.Name(), out)
		}
	}
}

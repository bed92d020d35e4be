//go:build linux

package e2e

import (
	"context"
	"flag"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/guide"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

var updateGuide = flag.Bool("update-guide", false, "write what the guide's commands print into its pages")

// What the pages of docs/guide show is what happens.
func TestGuide(t *testing.T) {
	t.Parallel()
	replay(t, func(page string) bool { return !strings.Contains(page, swarms) })
}

// swarms is in the page that moves what runs in a swarm, which takes its time.
const swarms = "# docker swarm "

// A stack of Docker Swarm goes over to heddle while it runs, as the guide has it.
func TestFromSwarm(t *testing.T) {
	t.Parallel()
	replay(t, func(page string) bool { return strings.Contains(page, swarms) })
}

// replay runs the commands of some pages.
func replay(t *testing.T, some func(page string) bool) {
	t.Helper()
	pages, err := filepath.Glob("../docs/guide/*.md")
	if err != nil {
		t.Fatal(err)
	}
	tried := 0
	for _, file := range pages {
		page, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		hosts := guide.Hosts(string(page))
		if len(hosts) == 0 || guide.Machines(string(page)) || !some(string(page)) { // e2e/vm has machines
			continue
		}
		tried++
		t.Run(strings.TrimSuffix(filepath.Base(file), ".md"), func(t *testing.T) {
			t.Parallel()
			w := startHosts(t, cluster.Config{Managers: len(hosts), Lab: lab.Config{IPv6: true}})
			for i := range hosts {
				w.alone(i + 1)
			}
			run := w.shell
			if strings.Contains(string(page), "# docker ") {
				// With the default bridge, as readers have it: Docker warns at each start otherwise.
				run = w.dockWith(w.Hosts(), func(h *lab.Host) *dockerd.Engine { return dockerd.New(h, "--bridge=") }).shell
			}
			got := guide.Replay(string(page), run)
			if got == string(page) {
				return
			}
			if *updateGuide {
				if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
					t.Fatal(err)
				}
				return
			}
			t.Errorf("the commands of %s print something else (go test ./e2e -run TestGuide -update-guide writes that down):\n%s", file, guide.Difference(string(page), got))
		})
	}
	if tried == 0 {
		t.Error("there is no such page: the test is blind")
	}
}

// shell runs a line of root's shell on a host, by name, and answers with all that it prints.
func (w world) shell(host, line string) string {
	out, _ := w.called(host).Output(w.t.Context(), "sh", "-c", "exec 2>&1\n"+line) // what fails says so
	return out
}

// shell asks Docker for nothing before it has the networks that heddle has: readers type slower than that.
func (w engines) shell(host, line string) string {
	if h := w.called(host); strings.HasPrefix(line, "docker ") {
		w.soon(testenv.Timeout, "Docker on "+host+" has heddle's networks", func(ctx context.Context) error {
			// Each time anew: one that Docker has made gets its name in heddle a moment later.
			names, err := w.Do(ctx, h, "network", "ls", "--format", "{{.Name}}")
			if err != nil {
				return ctx.Err() // where heddle lists none, there is nothing to wait for
			}
			return w.hasNow(ctx, h, slices.Sorted(slices.Values(strings.Fields(names))))
		})
	}
	return w.world.shell(host, line)
}

// called is the host of a name.
func (w world) called(name string) *lab.Host {
	w.t.Helper()
	i := slices.IndexFunc(w.Hosts(), func(h *lab.Host) bool { return h.Name() == name })
	if i < 0 {
		w.t.Fatalf("there is no host %s", name)
	}
	return w.Hosts()[i]
}

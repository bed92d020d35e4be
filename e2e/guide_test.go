//go:build linux

package e2e

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/guide"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

var updateGuide = flag.Bool("update-guide", false, "rewrite the guide's pages with the commands' actual output")

// The commands in docs/guide print the output that the pages show.
func TestGuide(t *testing.T) {
	t.Parallel()
	replayGuides(t, func(page string) bool { return !strings.Contains(page, swarmMarker) })
}

// natGuide is the page whose last host is behind a home router.
const natGuide = "clouds-and-vpns.md"

// slowPeer matches the warning that a detach prints if another node acknowledges it late, for
// example on a busy machine.
var slowPeer = regexp.MustCompile(`(?m)^heddle: warning: (?:node \S+|\d+ nodes) did not acknowledge the detach .*\n`)

// swarmMarker identifies the Swarm migration page, which is slow and has its own test.
const swarmMarker = "# docker swarm "

// A running Swarm stack migrates to heddle as the guide describes.
func TestFromSwarm(t *testing.T) {
	t.Parallel()
	replayGuides(t, func(page string) bool { return strings.Contains(page, swarmMarker) })
}

// replayGuides runs the commands of the pages that match.
func replayGuides(t *testing.T, match func(page string) bool) {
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
		inNamespaces, inVMs := guide.Split(string(page)) // e2e/vm replays the second part
		hosts := guide.Hosts(inNamespaces)
		hasOwnTest := file == tutorialPage || file == existingProjectsPage
		if len(hosts) == 0 || !match(string(page)) || hasOwnTest {
			continue
		}
		tried++
		t.Run(strings.TrimSuffix(filepath.Base(file), ".md"), func(t *testing.T) {
			t.Parallel()
			cfg := cluster.Config{Managers: len(hosts), Lab: lab.Config{IPv6: true}}
			behindNAT := filepath.Base(file) == natGuide
			if behindNAT {
				cfg.Spare = 1 // the router
			}
			env := startHosts(t, cfg)
			if behindNAT {
				env.moveBehindNAT(lab.HomeNAT, env.Spare()[0], env.Host(len(hosts)))
			}
			for i := range hosts {
				env.standaloneHost(i + 1)
				env.saveGuideFiles(env.Host(i+1), string(page))
			}
			run := env.shell
			if strings.Contains(string(page), "# docker ") {
				// Keep the default bridge, as readers do. Without it, Docker warns at each start.
				run = env.startEnginesWith(env.Hosts(), func(h *lab.Host) *dockerd.Engine { return dockerd.New(h, "--bridge=") }).shell
			}
			got := guide.Replay(inNamespaces, func(host, line string) string {
				return slowPeer.ReplaceAllString(run(host, line), "")
			}) + inVMs
			checkGuide(t, file, string(page), got)
		})
	}
	if tried == 0 {
		t.Error("no page matched")
	}
}

// checkGuide compares a page with its replay, or updates its file.
func checkGuide(t *testing.T, file, page, got string) {
	t.Helper()
	if got == page {
		return
	}
	if *updateGuide {
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	test, _, _ := strings.Cut(t.Name(), "/")
	t.Errorf("the output of the commands in %s differs (update it with go test ./e2e -run %s -update-guide):\n%s", file, test, guide.Diff(page, got))
}

// saveGuideFiles writes the files that a page shows to the host.
func (env testEnv) saveGuideFiles(h *lab.Host, page string) {
	env.t.Helper()
	for path, text := range guide.Files(page) {
		env.markModified(h)
		if err := h.Run(env.t.Context(), "sh", "-c", `mkdir -p "${1%/*}" && printf %s "$2" > "$1"`, "sh", path, text); err != nil {
			env.t.Fatal(err)
		}
	}
}

// shell runs a command line as root on the named host and returns its combined output.
func (env testEnv) shell(host, line string) string {
	out, _ := env.hostNamed(host).Output(env.t.Context(), "sh", "-c", "exec 2>&1\n"+line) // errors appear in the output
	return out
}

// shell waits, as a reader's typing would, for Docker to have heddle's networks before a docker
// command, and for a new endpoint to get its container's name afterwards.
func (env dockerEnv) shell(host, line string) string {
	h := env.hostNamed(host)
	if strings.HasPrefix(line, "docker ") {
		env.waitFor(testenv.Timeout, "Docker on "+host+" has heddle's networks", func(ctx context.Context) error {
			// List them on every attempt: a network created through Docker gets its name a moment later.
			names, err := env.Do(ctx, h, "network", "ls", "--format", "{{.Name}}")
			if err != nil {
				return ctx.Err() // if heddle cannot list networks, there is nothing to wait for
			}
			return env.checkDockerNetworks(ctx, h, slices.Sorted(slices.Values(strings.Fields(names))))
		})
	}
	out := env.testEnv.shell(host, line)
	if strings.HasPrefix(line, "docker run -d ") || strings.HasPrefix(line, "docker network connect ") {
		env.waitFor(testenv.Timeout, "the endpoints on "+host+" have their containers' names", func(ctx context.Context) error {
			names, err := env.Do(ctx, h, "endpoint", "ls", "--local", "--format", "{{.Name}} {{.Health}}")
			if err == nil && (strings.Contains(names, "docker-") || strings.Contains(names, "not known yet")) {
				err = fmt.Errorf("got endpoints %q", strings.Fields(names))
			}
			return err
		})
	}
	return out
}

// hostNamed returns the host with the given name.
func (env testEnv) hostNamed(name string) *lab.Host {
	env.t.Helper()
	i := slices.IndexFunc(env.Hosts(), func(h *lab.Host) bool { return h.Name() == name })
	if i < 0 {
		env.t.Fatalf("host %s not found", name)
	}
	return env.Hosts()[i]
}

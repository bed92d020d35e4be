//go:build linux

package guides

import (
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/guide"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

var updateGuide = flag.Bool("update-guide", false, "rewrite the guide's pages with the commands' actual output")

// The commands in docs/guide print the output that the pages show.
func TestGuide(t *testing.T) {
	harness.Parallel(t)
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
	harness.Parallel(t)
	replayGuides(t, func(page string) bool { return strings.Contains(page, swarmMarker) })
}

// replayGuides runs the commands of the pages that match.
func replayGuides(t *testing.T, match func(page string) bool) {
	t.Helper()
	pages, err := filepath.Glob("../../../docs/guide/*.md")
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
			harness.Parallel(t)
			cfg := cluster.Config{Managers: len(hosts), Lab: lab.Config{IPv6: true}}
			behindNAT := filepath.Base(file) == natGuide
			if behindNAT {
				cfg.Spare = 1 // the router
			}
			env := harness.StartHosts(t, cfg)
			if behindNAT {
				env.MoveBehindNAT(lab.HomeNAT, env.Spare()[0], env.Host(len(hosts)))
			}
			for i := range hosts {
				env.StandaloneHost(i + 1)
				saveGuideFiles(env, env.Host(i+1), string(page))
			}
			run := env.Transcript
			if strings.Contains(string(page), "# docker ") {
				// Keep the default bridge, as readers do. Without it, Docker warns at each start.
				run = env.StartEnginesWith(env.Hosts(), func(h *lab.Host) *dockerd.Engine { return dockerd.New(h, "--bridge=") }).Transcript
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
	t.Errorf("the output of the commands in %s differs (update it with go test ./e2e/scenarios/guides -run %s -update-guide):\n%s", file, test, guide.Diff(page, got))
}

// saveGuideFiles writes the files that a page shows to the host.
func saveGuideFiles(env harness.Env, h *lab.Host, page string) {
	env.T.Helper()
	for path, text := range guide.Files(page) {
		env.MarkModified(h)
		if err := h.Run(env.T.Context(), "sh", "-c", `mkdir -p "${1%/*}" && printf %s "$2" > "$1"`, "sh", path, text); err != nil {
			env.T.Fatal(err)
		}
	}
}

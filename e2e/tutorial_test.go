//go:build linux

package e2e

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/guide"
	"github.com/heddle-net/heddle/e2e/lab"
)

const (
	tutorialPage = "../docs/guide/tutorial.md"
	tutorialURL  = "http://192.168.77.240:8080/"
	inShop       = "cd /etc/shop && "

	// andReboot ends a command after which the host loses power.
	andReboot = " && reboot"
)

// progressLine matches what a drain or an activation prints if it takes a while.
var progressLine = regexp.MustCompile(`(?m)^heddle: waiting for .*\n`)

// tutorialEnv has the tutorial's three hosts, of which db runs the database, and its client.
type tutorialEnv struct {
	dockerEnv
	nodes      []*lab.Host
	db, client *lab.Host
}

// The tutorial's commands print what the page shows. During its deployment and reboots, no request
// fails and no database session of an unaffected replica breaks.
func TestTutorial(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile(tutorialPage)
	if err != nil {
		t.Fatal(err)
	}
	page := string(text)
	deploy, cleanUp := strings.Index(page, "\n## Deploy"), strings.Index(page, "\n## Clean up")
	if deploy < 0 || cleanUp < deploy {
		t.Fatal("the page lacks the sections on deploying and cleaning up")
	}
	env := startTutorialHosts(t, page, lab.Config{})

	got := guide.Replay(page[:deploy], env.run)
	if got != page[:deploy] && !*updateGuide {
		t.Fatal(guide.Diff(page, got))
	}

	env.drainDatabaseHost()
	load := env.startLoad(20, httpPath{host: env.client, url: tutorialURL},
		httpPath{host: env.client, url: "http://" + env.db.Addr().String() + ":8080/"})
	got += env.replayWithSession(page[deploy:cleanUp])
	env.awaitAllReplicas(load)
	load.stop("ok")

	got += guide.Replay(page[cleanUp:], env.run)
	checkGuide(t, tutorialPage, page, got)
}

func startTutorialHosts(t *testing.T, page string, cfg lab.Config) tutorialEnv {
	t.Helper()
	needDocker(t)
	postgres := needPostgres(t)
	hosts := startHosts(t, cluster.Config{Managers: 3, Spare: 1, Lab: cfg})
	env := tutorialEnv{nodes: hosts.Hosts()[:3], db: hosts.Host(3), client: hosts.Host(4)}
	env.dockerEnv = hosts.startEnginesWith(env.nodes, func(h *lab.Host) *dockerd.Engine { return dockerd.New(h, "--bridge=") })

	env.importNginx(env.nodes...)
	for _, h := range env.nodes {
		env.must(env.engines[h].ImportPostgres(t.Context(), postgres))
		env.saveGuideFiles(h, page)
	}
	return env
}

// run runs one of the page's commands and returns its output.
func (env tutorialEnv) run(host, line string) string {
	if host == "client" {
		return env.testEnv.shell(env.client.Name(), line)
	}

	h := env.hostNamed(host)
	if strings.HasPrefix(line, "docker compose ") {
		env.awaitDockerNetworks(h, "shop") // as a reader's typing would
	}
	line, reboots := strings.CutSuffix(line, andReboot)
	if strings.Contains(line, "reboot") {
		env.t.Fatalf("cannot simulate %q", line)
	}

	out := env.testEnv.shell(host, inShop+line)
	env.t.Logf("%s# %s\n%s", host, line, out)
	if reboots {
		env.cyclePower(h)
	}
	return progressLine.ReplaceAllString(out, "")
}

// drainDatabaseHost checks the warning that the page mentions, and activates the host again. This
// leaves the floating IP on a host that will reboot.
func (env tutorialEnv) drainDatabaseHost() {
	h := env.db
	if out := env.stdout(h, "heddle node drain 2>&1"); !strings.Contains(out, "replica of shop-db-1") {
		env.t.Errorf("the drain did not warn about the database:\n%s", out)
	}
	env.waitFor(slowTimeout, "another node has the floating IP", func(ctx context.Context) error {
		active, err := env.Do(ctx, h, "address", "ls", "--format", "{{.Node}}")
		if err == nil && (active == "" || active == h.Name()) {
			err = fmt.Errorf("the active node is %q", active)
		}
		return err
	})
	env.heddle(h, "node", "activate")
}

// replica returns the short ID of a host's web container, which is also its host name.
func (env tutorialEnv) replica(h *lab.Host) string {
	return env.stdout(h, inShop+"docker compose ps --format '{{.ID}}' web")
}

// replayWithSession replays a part of the page, and checks that a database session survives each
// command. The session is in the network of a replica on neither the command's nor the database's host.
func (env tutorialEnv) replayWithSession(part string) string {
	const identify = "select pg_backend_pid()"
	var (
		session  *sqlSession
		from     *lab.Host
		identity string
	)
	reopen := func(h *lab.Host) {
		if session != nil {
			session.in.Close()
		}
		from, session = h, env.startSession(h, "docker", "run", "-i", "--rm", "--network", "container:"+env.replica(h),
			"-e", "PGPASSWORD=change-me", dockerd.Postgres, "psql", "-XAtq", "-v", "ON_ERROR_STOP=1", "-h", "db", "-U", "postgres")
		identity = session.query(identify)
	}

	got := guide.Replay(part, func(host, line string) string {
		if session == nil || from.Name() == host {
			reopen(env.nodes[slices.IndexFunc(env.nodes, func(h *lab.Host) bool { return h.Name() != host })])
		}
		out := env.run(host, line)
		if now := session.query(identify); now != identity {
			env.t.Fatalf("after %q on %s, the session from %s got %q, want %q", line, host, from.Name(), now, identity)
		}
		return out
	})
	session.in.Close()
	return got
}

// awaitAllReplicas waits until every host's current replica has served a new request on each path.
func (env tutorialEnv) awaitAllReplicas(load httpLoad) {
	const recent = 20
	for _, h := range env.nodes {
		served := " ok " + env.replica(h)
		load.await("the replica on "+h.Name()+" responds", func(results []string) bool {
			return slices.ContainsFunc(results[max(0, len(results)-recent):], func(r string) bool { return strings.HasSuffix(r, served) })
		})
	}
}

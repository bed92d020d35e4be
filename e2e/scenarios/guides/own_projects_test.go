//go:build linux

package guides

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

const (
	stackSwitch = "x-heddle: {hosts: [n1, n2], stack: true}\n"
	// Caddy keeps its connections to the application busy until the stop signal.
	ownRollout = " rollout --timeout 60s --drain-timeout 1s"
	ownRate    = 10 // requests a second to each port
)

// ownProject is a project of testdata/own-projects on a client: Caddy, Miniflux and PostgreSQL. Its data is on n1.
type ownProject struct {
	harness.DockerEnv
	client *lab.Host
	nodes  []*lab.Host
	heddle string // the client's command
	name   string
}

// A single-host project needs only the switch and the data's host, and then loses no request.
//
//heddle:tier release engines
func TestOwnProject(t *testing.T) {
	p := startOwnProject(t, "feeds")
	p.add(stackSwitch)
	p.addDataHost("db", "proxy") // Caddy's data is its certificates
	p.rollOut(0, "--strict", "if n1 fails, these stop: db, proxy", "if n2 fails, no service stops")
	p.checkSurvives(p.nodes[0])
}

// The same holds for a Swarm stack, whose proxies cover for each other.
//
//heddle:tier release
func TestOwnStack(t *testing.T) {
	p := startOwnProject(t, "stack")
	p.add(stackSwitch)
	p.addDataHost("db")
	p.rollOut(0, "--strict", "if n1 fails, these stop: db", "if n2 fails, no service stops")
	p.checkSurvives(p.nodes...)

	t.Log("new proxies")
	load := p.startLoad(p.nodes...)
	p.edit("Caddyfile", "v1", "v2")
	p.rollOut(0, "--strict", "n2: proxy: done")
	load.AwaitOnly("v2")
	load.Stop("ok")
}

// Both deploy through sudo, on the hardened hosts of `make cluster`.
//
//heddle:tier release
func TestOwnProjectsOnFreshHosts(t *testing.T) {
	harness.Parallel(t)
	postgres := needOwnImages(t)
	fresh := startFreshHosts(t)
	for _, h := range fresh.servers[:2] {
		fresh.Sh(fresh.client, fmt.Sprintf("docker context create %s --docker host=ssh://%[1]s && docker context use %[1]s", h.Name()))
		fresh.Must(importOwnImages(t.Context(), dockerd.New(fresh.client), postgres))
	}
	fresh.Sh(fresh.client, "docker context use default")

	fresh.harden()
	refused := fresh.inCheckout(`make cluster HOSTS="n1 n2 n3"`, makeFailed, noChange)
	for _, h := range fresh.servers {
		fresh.applyPrintedRules(h, refused)
	}
	fresh.inCheckout(`make cluster HOSTS="n1 n2 n3"`, 0)
	fresh.resetSSHLimit()

	p := ownProject{DockerEnv: harness.DockerEnv{Env: fresh.Env}, client: fresh.client, nodes: fresh.nodes[:2], heddle: fresh.checkout + "/bin/heddle"}
	p.copyTo(p.client)
	deploy := func(name string, withData ...string) {
		p.name = name
		p.edit("compose.yaml", "    image:", "    cap_drop: [ALL]\n    image:") // these hosts lack CAP_MKNOD
		p.add(stackSwitch)
		p.addDataHost(withData...)
		p.rollOut(0, "--strict", "n2: app: done")
		p.addRow()
	}

	deploy("feeds", "db", "proxy")
	p.checkRow(p.nodes[0])
	p.rollOut(0, "--down") // both use port 80
	deploy("stack", "db")
	p.checkRow(p.nodes...)
}

// needOwnImages returns the directory of PostgreSQL's programs.
func needOwnImages(t *testing.T) string {
	testenv.NeedTools(t, "curl", dockerd.Caddy.Program, dockerd.MinifluxProgram)
	return harness.NeedPostgres(t)
}

func importOwnImages(ctx context.Context, e *dockerd.Engine, postgres string) error {
	return errors.Join(e.ImportProxy(ctx, dockerd.Caddy), e.ImportMiniflux(ctx), e.ImportPostgres(ctx, postgres))
}

// startOwnProject starts a manager, a worker and a client, and deploys nothing.
func startOwnProject(t *testing.T, name string) ownProject {
	harness.Parallel(t)
	harness.NeedDocker(t)
	postgres := needOwnImages(t)
	hosts := harness.StartHosts(t, cluster.Config{Managers: 2, Spare: 1})
	p := ownProject{client: hosts.Host(3), nodes: hosts.Hosts()[:2], heddle: "heddle", name: name}
	p.DockerEnv = hosts.StartEnginesWith(p.nodes, func(h *lab.Host) *dockerd.Engine { return dockerd.New(h, "--bridge=") })
	p.AllowSSH(p.client, p.nodes...)
	p.Sh(p.client, `heddle -H ssh://n1 init >/dev/null && heddle -H ssh://n1 token create worker -q | heddle -H ssh://n2 join n1 --token-file -`)
	for _, e := range p.Engines {
		p.Must(importOwnImages(t.Context(), e, postgres))
	}
	p.copyTo(p.client)
	return p
}

// checkSurvives sends requests to the hosts with a proxy during an update, a failed one, a killed one and a reboot of n2.
func (p ownProject) checkSurvives(proxies ...*lab.Host) {
	p.addRow()
	load, others := p.startLoad(p.nodes[0]), p.startLoad(proxies[1:]...)

	p.T.Log("an update")
	p.edit("compose.yaml", "BATCH_SIZE: 100", "BATCH_SIZE: 101")
	p.rollOut(0, "--strict", "n1: app: done", "n2: app: done", "n1: db: unchanged")

	p.T.Log("a failed update")
	before := p.containers()
	p.edit("compose.yaml", ":secret@", ":wrong@")
	p.rollOut(1, "--strict", "password authentication failed")
	p.checkContainers(before)
	p.edit("compose.yaml", ":wrong@", ":secret@")

	p.T.Log("a killed rollout")
	p.edit("compose.yaml", "BATCH_SIZE: 101", "BATCH_SIZE: 102")
	p.killRolloutAt(p.nodes[1])
	p.rollOut(0, "--strict", "n2: app: done")
	if got := p.containers(); strings.Count(got, "-app-") != strings.Count(before, "-app-") {
		p.T.Errorf("the hosts have the containers\n%s\nwant as many as\n%s", got, before)
	}

	p.T.Log("a reboot of the host without data")
	others.Stop("ok") // the manual has its address removed from DNS first
	before, spare := p.containers(), p.nodes[1]
	p.Heddle(spare, "node", "drain", "--if-redundant", "--grace", "1s")
	p.Must(p.Engines[spare].Stop())
	p.CyclePower(spare)
	p.Heddle(spare, "node", "activate")
	p.rollOut(0, "--strict", "plan: no changes")
	p.checkContainers(before)
	load.Stop("ok")
	p.checkRow(proxies...)
}

// killRolloutAt starts a rollout, and kills it once it has started a container on h.
func (p ownProject) killRolloutAt(h *lab.Host) {
	p.T.Helper()
	count := func() int { return len(strings.Fields(p.Docker(h, "ps", "-q"))) }
	before := count()
	rollout, err := p.client.Start(lab.Command{Args: []string{"sh", "-c", "cd " + p.dir() + " && exec " + p.heddle + ownRollout + " --strict"}})
	p.Must(err)
	p.WaitFor(2*time.Minute, "a new container runs on "+h.Name(), func(context.Context) error {
		if n := count(); n <= before {
			return fmt.Errorf("%d containers run", n)
		}
		return nil
	})
	p.Must(rollout.Kill())
	if rollout.Wait(p.T.Context()) == nil {
		p.T.Fatal("the rollout had already finished")
	}
}

func (p ownProject) dir() string { return "/etc/own/" + p.name }

func (p ownProject) copyTo(h *lab.Host) {
	p.Must(os.CopyFS(h.Path("/etc/own"), os.DirFS("../../testdata/own-projects")))
}

func (p ownProject) read(file string) string {
	p.T.Helper()
	text, err := os.ReadFile(p.client.Path(p.dir() + "/" + file))
	p.Must(err)
	return string(text)
}

func (p ownProject) edit(file, from, to string) {
	p.T.Helper()
	text := p.read(file)
	if !strings.Contains(text, from) {
		p.T.Fatalf("%s lacks %q", file, from)
	}
	p.WriteFile(p.client, p.dir()+"/"+file, strings.ReplaceAll(text, from, to))
}

// add appends to the Compose file.
func (p ownProject) add(text string) {
	p.WriteFile(p.client, p.dir()+"/compose.yaml", p.read("compose.yaml")+text)
}

func (p ownProject) addDataHost(services ...string) {
	for _, name := range services {
		p.edit("compose.yaml", "\n  "+name+":\n", "\n  "+name+":\n    x-heddle: {hosts: [n1]}\n")
	}
}

// printedLines matches what follows the last of heddle's messages.
var printedLines = regexp.MustCompile(`(?s)add these lines to the Compose file:\n(.*)\[exit`)

// paste adds the lines that a rollout has printed.
func (p ownProject) paste(output string) {
	p.T.Helper()
	lines := printedLines.FindStringSubmatch(output)
	if lines == nil {
		p.T.Fatal("the rollout printed no lines")
	}
	p.add(lines[1])
}

// rollOut checks the exit code and the output of a rollout, and returns the output.
func (p ownProject) rollOut(code int, flags string, words ...string) string {
	p.T.Helper()
	command, start := p.heddle+ownRollout+" "+flags, time.Now()
	if flags == "--down" {
		command = p.heddle + " rollout --down"
	}
	out := p.Shell(p.client.Name(), fmt.Sprintf(`cd %s && %s; echo "[exit $?]"`, p.dir(), command))
	p.T.Logf("%s\n%s", harness.FormatElapsed(start, command), out)
	for _, word := range append(words, fmt.Sprintf("[exit %d]", code)) {
		if !strings.Contains(out, word) {
			p.T.Fatalf("the output lacks %q", word)
		}
	}
	return out
}

// containers lists the services' containers on both hosts, with their states.
func (p ownProject) containers() string {
	var all []string
	for _, h := range p.nodes {
		all = append(all, p.Docker(h, "ps", "-a", "-f", "label=com.docker.compose.service", "--format", "{{.ID}} {{.Names}} {{.State}}"))
	}
	return strings.Join(all, "\n")
}

func (p ownProject) checkContainers(want string) {
	p.T.Helper()
	if got := p.containers(); got != want {
		p.T.Errorf("the hosts have the containers\n%s\nwant\n%s", got, want)
	}
}

// startLoad sends requests to the published port of hosts. Each reaches the database.
func (p ownProject) startLoad(hosts ...*lab.Host) harness.HTTPLoad {
	var paths []harness.HTTPPath
	for _, h := range hosts {
		paths = append(paths, harness.HTTPPath{Host: p.client, URL: fmt.Sprintf("http://%s/healthcheck", h.Addr())})
	}
	return p.StartLoad(ownRate, paths...)
}

func curlCategories(h *lab.Host) string {
	return fmt.Sprintf("%s-u admin:test123 %s/v1/categories", curlStrictly, h.Addr())
}

// addRow stores something in the database through the application.
func (p ownProject) addRow() {
	p.T.Helper()
	p.Sh(p.client, curlCategories(p.nodes[0])+` -d '{"title": "Kept"}'`)
}

func (p ownProject) checkRow(hosts ...*lab.Host) {
	p.T.Helper()
	for _, h := range hosts {
		p.CheckOutput(p.client, curlCategories(h), "Kept")
	}
}

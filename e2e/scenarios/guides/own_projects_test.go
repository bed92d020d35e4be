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

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// ownProjectsEnv has a client with the projects in /etc/own, and two hosts with their images.
type ownProjectsEnv struct {
	harness.Env
	client *lab.Host
	nodes  []*lab.Host
	heddle string // the client's command
}

// A single-host project and a Swarm stack serve across hosts after only the edits that heddle has printed.
//
//heddle:tier ci engines
func TestOwnProjects(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	testenv.NeedTools(t, "nginx", "curl", dockerd.Traefik.Program)
	hosts := harness.StartHosts(t, cluster.Config{Managers: 2, Spare: 1})
	env := ownProjectsEnv{Env: hosts, client: hosts.Host(3), nodes: hosts.Hosts()[:2], heddle: "heddle"}
	engines := hosts.StartEnginesWith(env.nodes, func(h *lab.Host) *dockerd.Engine { return dockerd.New(h, "--bridge=") })
	env.AllowSSH(env.client, env.nodes...)
	env.Sh(env.client, `heddle -H ssh://n1 init >/dev/null && heddle -H ssh://n1 token create manager -q | heddle -H ssh://n2 join n1 --token-file -`)
	for _, e := range engines.Engines {
		env.Must(errors.Join(e.ImportNginx(t.Context()), e.ImportProxy(t.Context(), dockerd.Traefik)))
	}

	// The first host has the project in the same directory as the client, and runs it already.
	for _, h := range []*lab.Host{env.client, env.nodes[0]} {
		env.Must(os.CopyFS(h.Path("/etc/own"), os.DirFS("../../testdata/own-projects")))
	}
	env.Sh(env.nodes[0], "cd /etc/own/blog && docker compose up -d")
	before := env.awaitData(env.nodes[0], 8001)

	env.pasteAndDeploy("blog", "db: cannot run it on all 2 hosts", "app on n2 cannot resolve db", "cannot mount /etc/own/blog/site.conf")
	for _, h := range env.nodes {
		if got := env.awaitData(h, 8001); got != before {
			t.Errorf("%s serves %q, want %q", h.Name(), got, before)
		}
	}

	env.deployStack()
	const want = "stack-app-1 stack-job-1 stack-proxy-1\nstack-app-1 stack-db-1 stack-proxy-1"
	if got := env.Stdout(env.client, "for h in n1 n2; do ssh $h docker ps -f name=stack --format {{.Names}} | sort | xargs; done"); strings.TrimSpace(got) != want {
		t.Errorf("the hosts run %q, want %q", got, want)
	}
}

// importBusyboxScript creates the image in the CLI's current context.
const importBusyboxScript = `cd "$(mktemp -d)" && mkdir bin && cp "$(command -v busybox)" bin &&
chroot . /bin/busybox --install -s /bin && tar -c . | docker import - busybox && rm -r "$PWD"`

// The same holds through sudo, on the hardened hosts of `make cluster`.
//
//heddle:tier release
func TestOwnProjectsOnFreshHosts(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "nginx", "curl", dockerd.Traefik.Program)
	fresh := startFreshHosts(t)
	ctx, current := t.Context(), dockerd.New(fresh.client)
	for _, h := range fresh.servers[:2] {
		fresh.Sh(fresh.client, fmt.Sprintf("docker context create %s --docker host=ssh://%[1]s && docker context use %[1]s", h.Name()))
		fresh.Sh(fresh.client, importBusyboxScript)
		fresh.Must(errors.Join(current.ImportNginx(ctx), current.ImportProxy(ctx, dockerd.Traefik)))
	}
	fresh.Sh(fresh.client, "docker context use default")

	fresh.harden()
	refused := fresh.inCheckout(`make cluster HOSTS="n1 n2 n3"`, makeFailed, noChange)
	for _, h := range fresh.servers {
		fresh.applyPrintedRules(h, refused)
	}
	fresh.inCheckout(`make cluster HOSTS="n1 n2 n3"`, 0)
	fresh.resetSSHLimit()

	env := ownProjectsEnv{Env: fresh.Env, client: fresh.client, nodes: fresh.nodes[:2], heddle: fresh.checkout + "/bin/heddle"}
	env.Must(os.CopyFS(env.client.Path("/etc/own"), os.DirFS("../../testdata/own-projects")))
	env.pasteAndDeploy("blog", "app on n2 cannot resolve db")
	env.checkOneDatabase(8001)
	env.deployStack()
}

func (env ownProjectsEnv) deployStack() {
	env.pasteAndDeploy("stack", "cannot use the driver overlay", "job: warning: one replica", "app: warning: only Swarm applies deploy.labels")
	env.checkOneDatabase(8002)
}

func (env ownProjectsEnv) checkOneDatabase(port int) {
	env.T.Helper()
	if first, second := env.awaitData(env.nodes[0], port), env.awaitData(env.nodes[1], port); first != second {
		env.T.Errorf("the hosts have different databases: %q and %q", first, second)
	}
}

// printedLines matches what follows the last of heddle's messages.
var printedLines = regexp.MustCompile(`(?s)add these lines to the Compose file:\n(.*)`)

// pasteAndDeploy adds the hosts to a project, and then the lines that heddle prints, which must leave nothing to say.
func (env ownProjectsEnv) pasteAndDeploy(project string, words ...string) {
	env.T.Helper()
	rollout := fmt.Sprintf("cd /etc/own/%s && %s rollout --strict 2>&1", project, env.heddle)
	appendToFile := func(text string) {
		file := "/etc/own/" + project + "/compose.yaml"
		old, err := os.ReadFile(env.client.Path(file))
		env.Must(err)
		env.WriteFile(env.client, file, string(old)+text)
	}

	appendToFile("x-heddle: {hosts: [n1, n2]}\n")
	refusal := env.Stdout(env.client, rollout+"; test $? = 1")
	env.T.Log(refusal)
	for _, word := range append(words, "no container was changed", "add these lines") {
		if !strings.Contains(refusal, word) {
			env.T.Fatalf("the output lacks %q", word)
		}
	}

	appendToFile(printedLines.FindStringSubmatch(refusal)[1] + "\n")
	out := env.Stdout(env.client, rollout+" || echo FAILED")
	env.T.Log(out)
	if strings.Contains(out, "FAILED") || strings.Contains(out, "note:") {
		env.T.Fatal("the printed lines did not resolve everything")
	}
}

// awaitData returns the row that the proxy on a host gets from the application, which gets it from the database.
func (env ownProjectsEnv) awaitData(h *lab.Host, port int) (row string) {
	env.T.Helper()
	request := fmt.Sprintf("%s%s:%d | grep 'data of'", curlStrictly, h.Addr(), port)
	env.WaitFor(harness.SlowTimeout, request, func(ctx context.Context) (err error) {
		row, err = env.client.Output(ctx, "sh", "-c", request)
		return err
	})
	return row
}

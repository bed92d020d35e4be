//go:build linux

package guides

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

const (
	exampleHooks = "../../../deploy/hooks"

	// hookSecret is the token of the mock providers, and the name server's key.
	hookSecret = "c2VjcmV0IG9mIHRoZSBleGFtcGxlIGhvb2tzIDAxMjM="
)

// spyScript puts wrappers in /run/spy that log the arguments and the environment of the programs that hooks run.
const spyScript = `mkdir /run/spy
for name in curl jq nsupdate; do
	printf '#!/bin/sh\n{ echo "$*"; export -p; } >>/run/spy/log; exec %s "$@"\n' "$(command -v $name)" >/run/spy/$name
	chmod +x /run/spy/$name
done`

// startBareHosts starts hosts without daemons.
func startBareHosts(t *testing.T, n int) harness.Env {
	t.Helper()
	harness.NeedRoot(t)
	hosts, err := lab.New(t.Context(), t.Name(), lab.Config{Hosts: n})
	if err != nil {
		t.Fatal(err)
	}
	env := harness.NewEnv(t, &cluster.Cluster{Lab: hosts})
	t.Cleanup(func() { env.Must(hosts.Close()) })
	return env
}

// hookEnv has one host without a route out, on which an example hook is installed under the name site.
type hookEnv struct {
	harness.Env
	host *lab.Host
}

// startHookHost also checks, when the test ends, that ps could not have shown the secret.
func startHookHost(t *testing.T, example string) hookEnv {
	t.Helper()
	testenv.NeedTools(t, "jq", "nsupdate")
	hosts := startBareHosts(t, 1)
	env := hookEnv{hosts, hosts.Host(1)}
	script, err := os.ReadFile(exampleHooks + "/" + example)
	env.Must(err)
	env.Sh(env.host, "mkdir -p /etc/heddle/hooks; "+spyScript)
	env.WriteFile(env.host, "/etc/heddle/hooks/site", string(script))

	t.Cleanup(func() {
		if log, err := os.ReadFile(env.host.Path("/run/spy/log")); err != nil || strings.Contains(string(log), hookSecret) {
			t.Errorf("the hook ran no program, or passed the secret in arguments or the environment: %v\n%s", err, log)
		}
	})
	return env
}

func (env hookEnv) configure(settings ...string) {
	env.WriteFile(env.host, "/etc/heddle/site.conf", strings.Join(settings, "\n")+"\n")
}

// runHook checks that the hook succeeds if wantError is empty, and otherwise that it fails and prints that on stderr.
func (env hookEnv) runHook(values, wantError string) {
	env.T.Helper()
	_, err := env.host.Output(env.T.Context(), "sh", "-c", "PATH=/run/spy:$PATH exec /etc/heddle/hooks/site "+values)
	if wantError == "" && err == nil {
		return
	}
	exit, ok := errors.AsType[*lab.ExitError](err)
	if !ok || wantError == "" || !strings.Contains(exit.Stderr, wantError) || strings.Contains(exit.Stderr, hookSecret) {
		env.T.Errorf("with %q, got %v; want the error %q, without the secret", values, err, wantError)
	}
}

// apiFault is a response that replaces a mock's own.
type apiFault struct {
	status int // 0 closes the connection
	body   string
}

// unparsableResponses come from a proxy in front of an API.
var unparsableResponses = map[string]apiFault{
	"HTTP 502: <html> <h1>Bad Gateway": {http.StatusBadGateway, "<html>\n<h1>Bad Gateway</h1></html>"},
	"HTTP 200: <html>":                 {http.StatusOK, "<html>Sign in to this network</html>"},
	"HTTP 503":                         {http.StatusServiceUnavailable, ""},
	"HTTP 200: {}":                     {http.StatusOK, "{}"},
	"curl: (52)":                       {},
}

// mockAPI is what the mock providers share. Its mutex is held during a request.
type mockAPI struct {
	sync.Mutex
	faults map[string]apiFault // by the request's method and path
	writes int
}

// serveAPI serves a provider's routes on the host's loopback interface, and returns their URL.
func (env hookEnv) serveAPI(api *mockAPI, unauthorized apiFault, routes http.Handler) string {
	var listener net.Listener
	env.Must(lab.InNetNS(env.host.Path("/proc/1/ns/net"), func() (err error) {
		listener, err = net.Listen("tcp", "127.0.0.1:0")
		return err
	}))

	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		api.Lock()
		defer api.Unlock()
		if r.Method != http.MethodGet {
			api.writes++
			if got := r.Header.Get("Content-Type"); got != "application/json" {
				env.T.Errorf("%s has the content type %q", r.URL, got)
			}
		}

		fault, fails := api.faults[r.Method+" "+r.URL.Path]
		if r.Header.Get("Authorization") != "Bearer "+hookSecret {
			fault, fails = unauthorized, true
		}
		if fails {
			_, _ = io.Copy(io.Discard, r.Body)
			fault.send(w)
		} else {
			routes.ServeHTTP(w, r)
		}
	})}
	go func() { _ = server.Serve(listener) }()
	env.T.Cleanup(func() { server.Close() })
	return "http://" + listener.Addr().String()
}

func (f apiFault) send(w http.ResponseWriter) {
	if f.status == 0 {
		panic(http.ErrAbortHandler)
	}
	w.WriteHeader(f.status)
	fmt.Fprint(w, f.body)
}

// install.sh works for root and for a user with sudo, replaces an earlier version, and continues after a host fails.
func TestInstallHook(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "sudo", "script", "perl")
	hosts := startBareHosts(t, 3)
	for _, h := range hosts.Hosts() {
		hosts.Sh(h, "mount -t tmpfs tmp /tmp")
	}
	env := httpsEnv{nodes: hosts.Hosts()[:2], client: hosts.Host(3)}
	env.Env = hosts
	n1, n2 := env.nodes[0], env.nodes[1]
	env.AllowSSH(env.client, env.nodes...)
	for _, h := range env.nodes {
		env.Sh(h, addAdminScript)
	}
	env.Must(os.CopyFS(env.client.Path("/run/hooks"), os.DirFS(exampleHooks)))

	install := func(settings, hosts string) string {
		env.WriteFile(env.client, "/run/my settings", settings)
		return "sh /run/hooks/install.sh /run/hooks/cloudflare '/run/my settings' " + hosts
	}
	checkInstalled := func(h *lab.Host, settings string) {
		t.Helper()
		const list = `cd /etc/heddle; find . -mindepth 1 -printf '%p %u %m\n' | sort; cat cloudflare.conf hooks/cloudflare`
		want := "./cloudflare.conf root 600\n./hooks root 755\n./hooks/cloudflare root 700\n" + settings + env.Stdout(env.client, "cat /run/hooks/cloudflare")
		if got := env.Stdout(h, list); got != want {
			t.Errorf("%s has:\n%s\nwant:\n%s", h.Name(), got, want)
		}
	}

	env.CheckOutput(env.client, install("TOKEN='$first'\n", "nobody@n1 admin@n1 root@n2; echo status $?"), "nobody@n1: failed", "status 1")
	checkInstalled(n1, "TOKEN='$first'\n")
	checkInstalled(n2, "TOKEN='$first'\n")
	env.CheckOutput(env.client, `sh /run/hooks/install.sh '/run/my settings' /dev/null n1`, "invalid hook name")

	env.Sh(n1, `set -- password; `+requirePasswordScript+`
		mv /etc/sudoers.d/admin /etc/sudoers; echo 'Defaults !fqdn, !syslog' >>/etc/sudoers
		sed -i '/^auth/s/permit/unix/' /etc/pam.d/sudo`)
	run := freshEnv{httpsEnv: env, checkout: "/"}.startOnTerminal(install("TOKEN=second\n", "admin@n1"))
	run.answer("password for admin", "password\n")
	run.finish("n1: installed /etc/heddle/hooks/cloudflare")
	checkInstalled(n1, "TOKEN=second\n")

	for _, h := range env.Hosts() {
		if left := env.Stdout(h, "ls -A /tmp"); left != "" {
			t.Errorf("%s still has %s in /tmp", h.Name(), left)
		}
	}
}

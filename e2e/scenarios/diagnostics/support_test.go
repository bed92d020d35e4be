//go:build linux

package diagnostics

import (
	"bufio"
	"context"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// secretFields matches the secrets in the managers' state.
var secretFields = regexp.MustCompile(`"(?:caKey|signingKeys|gossipKeys|unlockKey)":\s*\[?\s*"([^"]+)"`)

// The bundle contains daemon and kernel diagnostics, and none of the cluster's secrets. If the
// daemon hangs, only its own parts are missing.
func TestSupportBundle(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	h := env.Host(1)
	net := env.CreateNetwork(h)
	env.Attach(h, "web", net)
	secrets := []string{env.Heddle(h, "token", "create", "worker", "-q")}
	env.Heddle(h, "backup", "/run/state", "--plain", "--force")
	state, err := h.Output(t.Context(), "sh", "-c", "tail -n +2 /run/state | gunzip")
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range secretFields.FindAllStringSubmatch(state, -1) {
		key, err := base64.StdEncoding.DecodeString(m[1])
		if err != nil {
			t.Fatal(err)
		}
		secrets = append(secrets, m[1], base64.RawStdEncoding.EncodeToString(key), hex.EncodeToString(key))
	}
	if len(secrets) < 1+3*3 {
		t.Fatalf("found only %d secrets to search for", len(secrets))
	}

	files := supportBundle(env, h)
	for file, word := range map[string]string{
		"status.json": net, "doctor.json": "Findings", "cluster.json": "web", "events.json": "Events",
		"metrics.txt": "heddle_build_info", "goroutines.txt": "goroutine", "host-network.txt": "link/ether",
		"host-rules.txt": "table",
	} {
		if !strings.Contains(files[file], word) {
			t.Errorf("%s lacks %q: %.300s", file, word, files[file])
		}
	}
	for file, text := range files {
		for _, s := range secrets {
			if strings.Contains(text, strings.TrimSpace(s)) {
				t.Errorf("%s contains a secret", file)
			}
		}
	}

	if err := h.PauseDaemon(); err != nil {
		t.Fatal(err)
	}
	hung := supportBundle(env, h)
	env.HeddleFails(env.Host(2), 1, []string{"problems found: .* of 5 nodes"}, "doctor", "--cluster")
	if err := h.ContinueDaemon(); err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(hung["status.json"], "this part is incomplete") || !strings.Contains(hung["host-network.txt"], "link/ether") {
		t.Errorf("status.json from a hung daemon: %.300s", hung["status.json"])
	}
}

// supportBundle runs support-bundle and returns the archive's contents by file name.
func supportBundle(env harness.Env, h *lab.Host) map[string]string {
	env.T.Helper()
	env.Heddle(h, "support-bundle", "/run/bundle.tar.gz", "--force")
	file := h.Path("/run/bundle.tar.gz")
	if info, err := os.Stat(file); err != nil || info.Size() > 10<<20 || info.Mode().Perm() != 0o600 {
		env.T.Errorf("unexpected archive size or mode: %v, %v", info, err)
	}
	list, err := h.Output(env.T.Context(), "tar", "-xzf", "/run/bundle.tar.gz", "-C", "/run", "-v")
	if err != nil {
		env.T.Fatal(err)
	}
	out := map[string]string{}
	for name := range strings.FieldsSeq(list) {
		text, err := os.ReadFile(h.Path("/run/" + name))
		if err != nil {
			env.T.Fatal(err)
		}
		out[strings.TrimPrefix(name, "heddle-support/")] = string(text)
	}
	return out
}

// The dashboard shows the cluster's state to the first client that opens its link.
func TestDashboard(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	h := env.Host(1)
	net := env.CreateNetwork(h)
	web := env.Attach(env.Host(2), "web", net)
	env.Attach(h, "client", net)
	stdout, to, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer stdout.Close()
	p, err := h.Start(lab.Command{Args: []string{"heddle", "dashboard"}, Stdout: to})
	to.Close()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { p.Kill(); <-p.Done() }()
	address, err := bufio.NewReader(stdout).ReadString('\n')
	page, _, ok := strings.Cut(strings.TrimSpace(address), "enter?")
	if err != nil || !ok {
		t.Fatalf("dashboard printed %q, %v", address, err)
	}
	get := func(args ...string) string {
		out, err := h.Output(t.Context(), append([]string{"curl", "-sN", "-c", "/run/jar", "-b", "/run/jar"}, args...)...)
		if err != nil && !strings.Contains(err.Error(), "28") { // curl's timeout, which ends the read of a stream
			t.Fatal(err)
		}
		return out
	}
	if got := get(page); !strings.Contains(got, "heddle dashboard") {
		t.Errorf("without the link's key, got %s; want a hint to run heddle dashboard", got)
	}
	get(strings.TrimSpace(address))
	if got := get(page); !strings.Contains(got, "<main>") {
		t.Errorf("with the link's key, got %s; want the dashboard", got)
	}
	done := env.StartPing(h, "client", web.IPv4.Addr())
	env.WaitFor(testenv.Timeout, "the dashboard shows the workloads", func(context.Context) error {
		sent := get("-m", "3", page+"live")
		for _, word := range []string{`"Name":"web"`, `"Name":"client"`, `"rates":{"set"`} {
			if !strings.Contains(sent, word) {
				return fmt.Errorf("%s is not in %.2000s", word, sent)
			}
		}
		return nil
	})
	done()
}

// A node serves its metrics over TLS, and its dashboard to remote clients that have the token.
func TestRemoteDashboard(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Spare: 1})
	h, other := env.Host(1), env.Host(2)
	dir := t.TempDir()
	env.Sh(h, "cd "+dir+` && echo correct-horse-battery-staple > token && printf '%s\n' \
		'metrics-address = ":5380"' 'metrics-certificate = "'$PWD'/crt"' 'metrics-key = "'$PWD'/key"' \
		'dashboard-token-file = "'$PWD'/token"' > shown.toml &&
		openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=n1 -keyout key -out crt 2>/dev/null`)
	if err := errors.Join(h.StopDaemon(), h.StartDaemon("--config", dir+"/shown.toml")); err != nil {
		t.Fatal(err)
	}
	base := "https://" + h.Addr().String() + ":5380/"
	get := func(args ...string) (string, error) {
		return other.Output(t.Context(), append([]string{"curl", "-sk", "-c", dir + "/jar", "-b", dir + "/jar"}, args...)...)
	}
	env.WaitFor(testenv.Timeout, "metrics over TLS", func(context.Context) error {
		out, err := get(base + "metrics")
		if err == nil && !strings.Contains(out, "heddle_build_info") {
			err = fmt.Errorf("got %.200q", out)
		}
		return err
	})
	for _, step := range []struct{ want, key string }{
		{"Dashboard token", ""}, {"Dashboard token", "wrong"}, {"<main>", "correct-horse-battery-staple"},
	} {
		if step.key != "" {
			if _, err := get("--data-urlencode", "key="+step.key, base+"dashboard/enter"); err != nil {
				t.Fatal(err)
			}
		}
		if out, err := get(base + "dashboard/"); err != nil || !strings.Contains(out, step.want) {
			t.Errorf("with the token %q: %v, %.300s", step.key, err, out)
		}
	}
	if err := errors.Join(h.StopDaemon(), h.StartDaemon()); err != nil { // restore the original configuration
		t.Error(err)
	}
}

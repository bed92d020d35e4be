//go:build linux

package e2e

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
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// secretFields are those of the managers' state that nobody else may read.
var secretFields = regexp.MustCompile(`"(?:caKey|signingKeys|gossipKeys|unlockKey)":\s*\[?\s*"([^"]+)"`)

// The archive has what the daemon, its log and the kernel say, and none of the cluster's secrets. A
// daemon that hangs costs its own words alone.
func TestSupportBundle(t *testing.T) {
	t.Parallel()
	w := common(t)
	h := w.Host(1)
	net := w.network(h)
	w.attach(h, "web", net)
	secrets := []string{w.ok(h, "token", "create", "worker", "-q")}
	w.ok(h, "backup", "/run/state", "--plain", "--force")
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
		t.Fatalf("only %d secrets are looked for", len(secrets))
	}

	whole := w.bundle(h)
	for file, word := range map[string]string{
		"status.json": net, "doctor.json": "Findings", "cluster.json": "web", "events.json": "Events",
		"metrics.txt": "heddle_build_info", "goroutines.txt": "goroutine", "host-network.txt": "link/ether",
		"host-rules.txt": "table",
	} {
		if !strings.Contains(whole[file], word) {
			t.Errorf("%s lacks %q: %.300s", file, word, whole[file])
		}
	}
	for file, text := range whole {
		for _, s := range secrets {
			if strings.Contains(text, strings.TrimSpace(s)) {
				t.Errorf("%s has a secret", file)
			}
		}
	}

	if err := h.PauseDaemon(); err != nil {
		t.Fatal(err)
	}
	hung := w.bundle(h)
	w.refused(w.Host(2), 1, []string{"problems were found: .* of 5 nodes"}, "doctor", "--cluster")
	if err := h.ContinueDaemon(); err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(hung["status.json"], "not whole") || !strings.Contains(hung["host-network.txt"], "link/ether") {
		t.Errorf("of a daemon that hangs: %.300s", hung["status.json"])
	}
}

// bundle is what support-bundle writes, by the names of the files.
func (w world) bundle(h *lab.Host) map[string]string {
	w.t.Helper()
	w.ok(h, "support-bundle", "/run/bundle.tar.gz", "--force")
	file := h.Path("/run/bundle.tar.gz")
	if info, err := os.Stat(file); err != nil || info.Size() > 10<<20 || info.Mode().Perm() != 0o600 {
		w.t.Errorf("the archive: %v, %v", info, err)
	}
	list, err := h.Output(w.t.Context(), "tar", "-xzf", "/run/bundle.tar.gz", "-C", "/run", "-v")
	if err != nil {
		w.t.Fatal(err)
	}
	out := map[string]string{}
	for name := range strings.FieldsSeq(list) {
		text, err := os.ReadFile(h.Path("/run/" + name))
		if err != nil {
			w.t.Fatal(err)
		}
		out[strings.TrimPrefix(name, "heddle-support/")] = string(text)
	}
	return out
}

// The page has what the cluster has, for who opens the link first.
func TestDashboard(t *testing.T) {
	t.Parallel()
	w := common(t)
	h := w.Host(1)
	net := w.network(h)
	web := w.attach(w.Host(2), "web", net)
	w.attach(h, "client", net)
	says, to, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer says.Close()
	p, err := h.Start(lab.Command{Args: []string{"heddle", "dashboard"}, Stdout: to})
	to.Close()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { p.Kill(); <-p.Done() }()
	address, err := bufio.NewReader(says).ReadString('\n')
	page, _, ok := strings.Cut(strings.TrimSpace(address), "enter?")
	if err != nil || !ok {
		t.Fatalf("it says %q, %v", address, err)
	}
	get := func(args ...string) string {
		out, err := h.Output(t.Context(), append([]string{"curl", "-sN", "-c", "/run/jar", "-b", "/run/jar"}, args...)...)
		if err != nil && !strings.Contains(err.Error(), "28") { // the time that a stream is read for
			t.Fatal(err)
		}
		return out
	}
	if got := get(page); !strings.Contains(got, "heddle dashboard") {
		t.Errorf("without the link's key: %s", got)
	}
	get(strings.TrimSpace(address))
	if got := get(page); !strings.Contains(got, "<main>") {
		t.Errorf("the page: %s", got)
	}
	done := w.stream(h, "client", web.IPv4.Addr())
	w.soon(testenv.Timeout, "the workloads on the page", func(context.Context) error {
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

// A node shows the page to other machines by TLS, to who knows the token, and its metrics beside it.
func TestDashboardForOtherMachines(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 1, Spare: 1})
	h, other := w.Host(1), w.Host(2)
	dir := t.TempDir()
	w.sh(h, "cd "+dir+` && echo correct-horse-battery-staple > token && printf '%s\n' \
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
	w.soon(testenv.Timeout, "metrics by TLS", func(context.Context) error {
		out, err := get(base + "metrics")
		if err == nil && !strings.Contains(out, "heddle_build_info") {
			err = fmt.Errorf("it says %.200q", out)
		}
		return err
	})
	for _, step := range []struct{ says, key string }{
		{"The token of this cluster's dashboard", ""}, {"The token of this cluster's dashboard", "wrong"}, {"<main>", "correct-horse-battery-staple"},
	} {
		if step.key != "" {
			if _, err := get("--data-urlencode", "key="+step.key, base+"dashboard/enter"); err != nil {
				t.Fatal(err)
			}
		}
		if out, err := get(base + "dashboard/"); err != nil || !strings.Contains(out, step.says) {
			t.Errorf("with the token %q: %v, %.300s", step.key, err, out)
		}
	}
	if err := errors.Join(h.StopDaemon(), h.StartDaemon()); err != nil { // as it was
		t.Error(err)
	}
}

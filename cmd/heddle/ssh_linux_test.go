package main

import (
	"context"
	"fmt"
	"net"
	"net/http/httptrace"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/internal/testenv"
	"github.com/heddle-net/heddle/overlay/local/sshdial"
)

// sshHost is a private sshd on a loopback port, with an ssh wrapper configured for it. Each host is
// an alias in ssh's configuration with its own key, which selects the remote environment.
type sshHost struct {
	dir string
}

func (h sshHost) path(name string) string { return filepath.Join(h.dir, name) }

func (h sshHost) write(t *testing.T, name, text string, mode os.FileMode) {
	t.Helper()
	if err := os.WriteFile(h.path(name), []byte(text), mode); err != nil {
		t.Fatal(err)
	}
}

func (h sshHost) key(t *testing.T, name string) (public string) {
	t.Helper()
	if out, err := exec.Command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", h.path(name)).CombinedOutput(); err != nil {
		t.Fatalf("ssh-keygen: %v, %s", err, out)
	}
	text, err := os.ReadFile(h.path(name + ".pub"))
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(text))
}

// runs returns how often ssh was started since the last call.
func (h sshHost) runs(t *testing.T) int {
	t.Helper()
	text, err := os.ReadFile(h.path("runs"))
	if err != nil {
		return 0
	}
	if err := os.Remove(h.path("runs")); err != nil {
		t.Fatal(err)
	}
	return strings.Count(string(text), "\n")
}

// startSSH starts the server. hosts maps each alias to its authorized_keys options; see sshd(8).
// settings override those of sshd_config.
func startSSH(t *testing.T, hosts map[string]string, settings ...string) sshHost {
	t.Helper()
	h := sshHost{t.TempDir()}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := l.Addr().(*net.TCPAddr).Port
	l.Close()
	known := fmt.Sprintf("[127.0.0.1]:%d %s\n", port, h.key(t, "host"))
	h.write(t, "known", known, 0o600)
	h.write(t, "other", fmt.Sprintf("[127.0.0.1]:%d %s\n", port, h.key(t, "unauthorized")), 0o600)
	var allowed, config strings.Builder
	for name, environment := range hosts {
		fmt.Fprintf(&allowed, "%s %s\n", environment, h.key(t, name))
		fmt.Fprintf(&config, "Host %s\n IdentityFile %s\n", name, h.path(name))
	}
	h.write(t, "allowed", allowed.String(), 0o600)
	fmt.Fprintf(&config, "Host changed\n UserKnownHostsFile %s\n", h.path("other"))
	fmt.Fprintf(&config, "Host *\n HostName 127.0.0.1\n Port %d\n UserKnownHostsFile %s\n IdentityFile %s\n"+
		" IdentitiesOnly yes\n BatchMode yes\n StrictHostKeyChecking yes\n", port, h.path("known"), h.path("unauthorized"))
	h.write(t, "config", config.String(), 0o600)
	h.write(t, "ssh", fmt.Sprintf("#!/bin/sh\necho >>%s\nexec /usr/bin/ssh -F %s \"$@\"\n", h.path("runs"), h.path("config")), 0o755)
	h.write(t, "sshd_config", strings.Join(settings, "\n")+fmt.Sprintf("\nListenAddress 127.0.0.1:%d\nHostKey %s\nAuthorizedKeysFile %s\n"+
		"PermitUserEnvironment yes\nPermitRootLogin yes\nStrictModes no\nPasswordAuthentication no\nPidFile none\n",
		port, h.path("host"), h.path("allowed")), 0o600)
	if os.Geteuid() == 0 { // sshd's privilege separation directory, normally created by its service
		if err := os.MkdirAll("/run/sshd", 0o755); err != nil {
			t.Fatal(err)
		}
	}
	logFile, err := os.Create(h.path("log"))
	if err != nil {
		t.Fatal(err)
	}
	defer logFile.Close()
	sshd := exec.Command("/usr/sbin/sshd", "-D", "-e", "-f", h.path("sshd_config"))
	sshd.Stderr = logFile
	if err := sshd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = sshd.Process.Kill()
		_ = sshd.Wait()
		if log, err := os.ReadFile(h.path("log")); err == nil && t.Failed() {
			t.Logf("sshd: %s", log)
		}
	})
	for end := time.Now().Add(10 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		conn, err := net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", port))
		if err == nil {
			conn.Close()
			return h
		}
		if time.Now().After(end) {
			t.Fatalf("sshd is not listening: %v", err)
		}
	}
}

// Settings that are meant for a login do not stop a connection.
func TestSSHLoginSettings(t *testing.T) {
	testenv.NeedRoot(t)
	testenv.NeedTools(t, "/usr/sbin/sshd", "ssh")
	h := startSSH(t, map[string]string{"n1": `command="echo ` + sshdial.Greeting + `"`})
	t.Setenv("PATH", h.dir+":"+os.Getenv("PATH"))
	config, err := os.ReadFile(h.path("config"))
	if err != nil {
		t.Fatal(err)
	}
	busy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()

	for _, settings := range []string{
		"RemoteCommand tmux attach\nRequestTTY force",
		fmt.Sprintf("ExitOnForwardFailure yes\nLocalForward %s %[1]s", busy.Addr()),
		"PermitLocalCommand yes\nLocalCommand printf title",
	} {
		h.write(t, "config", string(config)+settings+"\n", 0o600)
		conn, err := sshdial.Host{SSH: "n1"}.Dial(t.Context(), true)
		if err != nil {
			t.Errorf("%q: %v", settings, err)
			continue
		}
		conn.Close()
	}
}

// A login that waits for the user shows ssh's message. Like Tailscale's check mode,
// sshd sends a banner, and holds the login until the test has seen it.
//
//heddle:tier ci
func TestSSHLoginThatWaits(t *testing.T) {
	testenv.NeedRoot(t)
	testenv.NeedTools(t, "/usr/sbin/sshd", "ssh")
	const message = "To authenticate, visit: https://login.example/a/1"
	dir := t.TempDir()
	banner, visited := dir+"/banner", dir+"/visited"
	if err := os.WriteFile(banner, []byte(message+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	h := startSSH(t, map[string]string{"n1": `command="echo ` + sshdial.Greeting + `"`}, "Banner "+banner,
		"AuthorizedKeysFile none", "AuthorizedKeysCommandUser root",
		fmt.Sprintf(`AuthorizedKeysCommand /bin/sh -c "while [ -d %s -a ! -e %s ]; do sleep 0.05; done; cat %[1]s/allowed"`, dir, visited))
	t.Setenv("PATH", h.dir+":"+os.Getenv("PATH"))
	if err := os.Symlink(h.path("allowed"), dir+"/allowed"); err != nil {
		t.Fatal(err)
	}

	var stdout, stderr strings.Builder
	ctx, cancel := context.WithTimeout(t.Context(), testenv.Timeout)
	defer cancel()
	c := &cli{out: &stdout, err: visitor{&stderr, visited}, env: func(string) string { return "" }, now: time.Now}
	const want = "heddle: n1: ssh: " + message + "\n"
	c.run(ctx, []string{"-H", "ssh://n1", "network", "ls", "--format", "json"}) // fails after the login, for lack of a daemon
	if !strings.HasPrefix(stderr.String(), want) || ctx.Err() != nil || stdout.Len() > 0 {
		t.Fatalf("got the stdout %q and the stderr %q, want %q there", &stdout, &stderr, want)
	}

	stderr.Reset()
	if err := os.Remove(visited); err != nil {
		t.Fatal(err)
	}
	conn, err := sshdial.Host{SSH: "n1"}.DialRollout(c.withSSH(ctx))
	if err != nil || !strings.HasSuffix(stderr.String(), message+"\n") {
		t.Fatalf("a rollout's login: got %v and the stderr %q", err, &stderr)
	}
	conn.Close()
}

// visitor creates a file when it is shown a message.
type visitor struct {
	*strings.Builder
	file string
}

func (v visitor) Write(b []byte) (int, error) {
	v.Builder.Write(b)
	return len(b), os.WriteFile(v.file, nil, 0o644)
}

// Commands behave the same over SSH as locally, and use one connection each.
//
//heddle:tier ci
func TestDaemonOverSSH(t *testing.T) {
	testenv.NeedRoot(t) // sshd refuses other accounts if they are locked
	testenv.NeedTools(t, "/usr/sbin/sshd", "ssh")
	d := startFake(t)
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	bin := t.TempDir()
	if err := os.Symlink(exe, filepath.Join(bin, "heddle")); err != nil {
		t.Fatal(err)
	}
	noise := filepath.Join(bin, "noise") // bash sources it at startup
	if err := os.WriteFile(noise, []byte("echo Welcome to this host\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	heddle := fmt.Sprintf(`environment="%s=1",environment="PATH=%s:/usr/bin:/bin"`, runMainEnv, bin)
	h := startSSH(t, map[string]string{
		"n1":   heddle + fmt.Sprintf(`,environment="HEDDLE_SOCKET=%s",environment="BASH_ENV=%s"`, d.socket, noise),
		"idle": heddle + `,environment="HEDDLE_SOCKET=/nowhere/heddle.sock"`,
		"bare": `environment="PATH=/nowhere"`,
	})
	t.Setenv("PATH", h.dir+":"+os.Getenv("PATH"))
	exec := func(line string) (code int, stdout, stderr string) {
		return d.exec(t.Context(), "", map[string]string{"HEDDLE_SOCKET": ""}, strings.Fields(line)...)
	}

	h.write(t, "cluster.toml", "[[network]]\nname = 'one'\n[[network]]\nname = 'two'\n", 0o600)
	for _, line := range []string{
		"network rm red nosuch", "attach web --network blue", "endpoint ls --filter service=shop",
		"apply " + h.path("cluster.toml"), "export",
	} {
		wantCode, wantOut, wantErr := d.exec(t.Context(), "", nil, strings.Fields(line)...)
		want := d.takeRequests()
		code, stdout, stderr := exec("-H ssh://n1 " + line)
		if code != wantCode || stdout != wantOut || stderr != wantErr {
			t.Errorf("%s: exit %d, stdout %q, stderr %q\nwant %d, %q, %q", line, code, stdout, stderr, wantCode, wantOut, wantErr)
		}
		if got := d.takeRequests(); len(want) == 0 || strings.Join(got, "\n") != strings.Join(want, "\n") {
			t.Errorf("%s sent %q, want %q", line, got, want)
		}
		if n := h.runs(t); n != 1 {
			t.Errorf("%s runs ssh %d times", line, n)
		}
	}

	for host, want := range map[string]string{
		"ssh://n1" + d.socket: "",
		"ssh://idle":          "heddle: ssh://idle: ",
		"ssh://bare":          "heddle: heddle was not found in the PATH on ssh://bare; install it there; ssh reported: ",
		"ssh://changed":       "heddle: cannot verify the host key of ssh://changed; ",
		"ssh://unauthorized":  "heddle: failed to connect to ssh://unauthorized: ",
		"ssh://n1:1":          "heddle: failed to connect to ssh://n1:1: ssh: connect to host 127.0.0.1 port 1: Connection refused",
	} {
		code, _, stderr := exec("-H " + host + " network ls")
		if host == "ssh://idle" && !strings.Contains(stderr, "/nowhere/heddle.sock; start it") {
			t.Errorf("%s: %q lacks the remote socket and the remedy", host, stderr)
		}
		if code == 0 != (want == "") || !strings.HasPrefix(stderr, want) || strings.Count(stderr, "\n") > 1 {
			t.Errorf("%s: exit %d, %q, want %q", host, code, stderr, want)
		}
	}
	h.runs(t)
	remote := target{cancelsRequests: true} // used concurrently, as by the dashboard
	remote.env = func(string) string { return "" }
	fs := pflag.NewFlagSet("", pflag.ContinueOnError)
	remote.flags(fs)
	if err := fs.Parse([]string{"-H", "ssh://n1"}); err != nil {
		t.Fatal(err)
	}
	client, err := remote.daemon(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer remote.close()
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 3 {
				if _, err := client.Status(t.Context()); err != nil {
					t.Error(err)
				}

				// An abandoned response closes its HTTP connection.
				ctx, cancel := context.WithCancel(t.Context())
				_, _ = client.Status(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{WroteHeaders: cancel}))
				cancel()
			}
		})
	}
	wg.Wait()
	if n := h.runs(t); n != 1 {
		t.Errorf("concurrent and canceled requests opened %d connections, want 1", n)
	}

	t.Setenv("PATH", "/nowhere")
	if code, _, stderr := exec("-H ssh://n1 status"); code != 1 || !strings.Contains(stderr, "install the OpenSSH client") {
		t.Errorf("without ssh: exit %d, %q", code, stderr)
	}
}

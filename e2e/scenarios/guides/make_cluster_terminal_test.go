//go:build linux

package guides

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

const (
	ctrlC        = "\x03"
	buildTimeout = 10 * time.Minute
)

// requirePasswordScript makes sudo ask admin for the password $1.
const requirePasswordScript = `hash=$(perl -e 'print crypt(shift, q($6$salt))' "$1")
sed -i "s|^admin:[^:]*:|admin:$hash:|" /etc/passwd
echo 'admin ALL=(ALL) ALL' >/etc/sudoers.d/admin`

const holdDpkgLockScript = `systemd-run --unit upgrades -p Type=notify -p NotifyAccess=all python3 -c '
import fcntl, os, signal
lock = open("/var/lib/dpkg/lock-frontend", "w")
fcntl.lockf(lock, fcntl.LOCK_EX)
os.system("systemd-notify --ready")
signal.pause()'`

// terminal is a command that runs on the client, as a user would see it.
type terminal struct {
	env      freshEnv
	process  *lab.Process
	keyboard *os.File
	screen   string // a file
}

func (env freshEnv) startOnTerminal(line string) terminal {
	env.T.Helper()
	stdin, keyboard, err := os.Pipe()
	env.Must(err)
	defer stdin.Close()
	env.T.Cleanup(func() { keyboard.Close() })
	screen, err := os.Create(filepath.Join(env.T.TempDir(), "screen"))
	env.Must(err)
	defer screen.Close()

	args := []string{"env", "-C", env.checkout, "script", "-qc", "exec " + line, "/dev/null"}
	process, err := env.client.Start(lab.Command{Args: args, Stdin: stdin, Stdout: screen, Stderr: screen})
	env.Must(err)
	return terminal{env, process, keyboard, screen.Name()}
}

func (t terminal) text() string {
	text, err := os.ReadFile(t.screen)
	t.env.Must(err)
	return string(text)
}

// answer waits for a text, and then types keys.
func (t terminal) answer(text, keys string) {
	t.env.T.Helper()
	t.env.Must(harness.Eventually(t.env.T.Context(), buildTimeout, func(context.Context) error {
		select {
		case <-t.process.Done():
			t.finish(text)
		default:
		}
		if !strings.Contains(t.text(), text) {
			return fmt.Errorf("%q is not on the screen:\n%s", text, t.text())
		}
		return nil
	}))
	_, err := t.keyboard.WriteString(keys)
	t.env.Must(err)
}

// finish waits for the command, which must have printed all of words, and left no connection.
func (t terminal) finish(words ...string) string {
	t.env.T.Helper()
	select {
	case <-t.process.Done():
	case <-time.After(buildTimeout):
	}
	text := t.text()
	t.env.T.Log(text)
	for _, word := range words {
		if !strings.Contains(text, word) {
			t.env.T.Fatalf("the command did not print %q", word)
		}
	}
	t.env.AwaitShell(t.env.client, "! grep -qa 'heddle-ss[h]-' /proc/[0-9]*/cmdline")
	return text
}

// `make cluster` gets through sudo's passwords, a jump host, the user's own master connection and a
// locked dpkg. After Ctrl-C and after a failed join, it leaves no token and names the hosts' state.
//
//heddle:tier release
func TestMakeClusterOnATerminal(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "script")
	env := startFreshHosts(t)
	env.harden()
	n1, n2, n3 := env.servers[0], env.servers[1], env.servers[2]
	const shared, other = `our $ecret "one"`, "another secret"

	env.onEachServer("ufw allow from 10.200.0.0/24")
	env.onServer(n1, requirePasswordScript, shared)
	env.onServer(n2, requirePasswordScript, shared)
	env.onServer(n3, requirePasswordScript, other)
	env.Sh(env.client, `printf '%s\n' 'Host n2' 'ControlMaster auto' 'ControlPath /run/own' 'Host n3' 'ProxyJump n1' >>/etc/ssh/ssh_config
		ssh -fN n2 >/dev/null 2>&1`)
	env.onServer(n2, "systemctl stop ssh") // only the user's connection remains

	const command = `make cluster HOSTS="n1 n2 n3" ADVERTISE=10.200.0.0/24`
	logIn := func() terminal {
		env.resetSSHLimit()
		run := env.startOnTerminal(command)
		run.answer("Password for sudo on n1", shared+"\n")
		run.answer("n3 rejected the password", other+"\n")
		return run
	}
	checkLeftovers := func(screen string) {
		t.Helper()
		logs := strings.Join(env.onEachServer("journalctl -o cat"), "\n")
		if strings.Contains(screen+logs, "ecret") || strings.Contains(screen+logs, "HDL1-") || strings.Count(screen, "Password for") != 2 {
			t.Error("a secret is on the screen or in a journal, or the passwords were not asked for once each")
		}
		if tokens := env.onServer(n1, "heddle token ls -q"); tokens != "" {
			t.Errorf("the run left the tokens %q", tokens)
		}
	}

	run := env.startOnTerminal(command)
	run.answer("Password for sudo on n1", ctrlC)
	run.finish("interrupt", noChange)

	const ctrlD = "\x04"
	env.resetSSHLimit()
	run = env.startOnTerminal("make cluster HOSTS=n1")
	run.answer("Password for sudo on n1", ctrlD)
	run.finish("none was entered", noChange)

	env.onServer(n2, holdDpkgLockScript)
	run = logIn()
	run.answer("n2: waiting up to", "")
	env.onServer(n3, "iptables -I OUTPUT -p tcp --dport 5377 -j DROP")
	env.onServer(n2, "systemctl stop upgrades")
	run.answer("joined the cluster as a manager", "")
	env.onServer(n1, `until heddle token ls -q | grep -q .; do sleep 0.1; done`)
	run.answer("", ctrlC)
	checkLeftovers(run.finish("Interrupted", "n2: a manager", "but the host is not a member", "two managers"))

	env.onServer(n3, "systemctl restart heddle; iptables -D OUTPUT 1; iptables -I INPUT -p udp --dport 4789 -j DROP")
	checkLeftovers(logIn().finish("warning: n3: may be unreachable", "n3: failed to join", "4789/udp", "two managers"))

	env.onServer(n3, "iptables -D INPUT 1")
	checkLeftovers(logIn().finish("The cluster is ready"))
	if got, want := env.onServer(n1, "heddle node ls --format '{{.Addr}}' | sort | xargs"), "10.200.0.1:5377 10.200.0.2:5377 10.200.0.3:5377"; got != want {
		t.Errorf("the nodes advertise %s, want %s", got, want)
	}
}

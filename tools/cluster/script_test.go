package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// These stand in for ssh, which runs the command here, and for a user whose sudo wants $PASSWORD.
// e2e/scenarios/guides runs the real ones.
var fakePrograms = map[string]string{
	"id": "echo 1000",
	"ssh": `[ "$1" != -O ] || exit 255
first=$1
while [ "$1" != -- ]; do shift; done
case $2 in
down) echo 'ssh: connect to host down port 22: Connection refused' >&2; exit 255 ;;
one*) export PASSWORD='first $ecret' ;;
two) export PASSWORD=second ;;
strict) export PASSWORD=second ONE_TRY=yes ;;
esac
if [ "$first $2" = '-N waiting' ]; then echo 'Visit URL' >&2; until grep -q Visit "$LOG"; do sleep 0.05; done; fi
if [ "$first" = -N ]; then echo login >>"$LOG"; echo ` + outputMark + `; exec sleep 1000; fi
if [ "$2" = forced ]; then printf 'Please login as admin\n\n'; exit 142; fi
shift 2; printf Welcome; exec sh -c "$*"`,
	"sudo": `prompt=$3; shift 3
until [ "$answer" = "$PASSWORD" ]; do
	printf %s "$prompt" >&2
	IFS= read -r answer || { echo 'sudo: no password was provided' >&2; exit 1; }
	echo "sudo read $answer" >>"$LOG"
	[ -z "$ONE_TRY" ] || [ "$answer" = "$PASSWORD" ] || { echo 'sudo: 1 incorrect password attempt' >&2; exit 1; }
done
exec "$@"`,
}

// fakeConnections returns connections whose user types the answers, and a function that reads their events.
func fakeConnections(t *testing.T, answers ...string) (*connections, func() string) {
	dir := t.TempDir()
	for name, script := range fakePrograms {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	log, err := os.OpenFile(filepath.Join(dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { log.Close() })
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	t.Setenv("LOG", log.Name())
	t.Setenv("PASSWORD", "")

	cs := &connections{out: log, messages: log}
	t.Cleanup(cs.close)
	cs.ask = func(_ context.Context, prompt string) (answer string, err error) {
		if len(answers) == 0 {
			return "", errNoTerminal
		}
		fmt.Fprintln(log, strings.TrimSpace(prompt))
		answer, answers = answers[0], answers[1:]
		return answer, nil
	}
	return cs, func() string {
		events, _ := os.ReadFile(log.Name())
		return string(events)
	}
}

func TestPasswordAndInputStayApart(t *testing.T) {
	cs, events := fakeConnections(t, "first $ecret", "second")
	for _, target := range []string{"free", "one", "one", "one2", "two", "free", "one", "two"} {
		if got, err := cs.asRoot(t.Context(), target, "cat", strings.NewReader("token\n")); got != "token" || err != nil {
			t.Errorf("%s: the script read %q, with the error %v", target, got, err)
		}
	}

	const want = `login
login
Password for sudo on one:
sudo read first $ecret
sudo read first $ecret
login
sudo read first $ecret
login
sudo read first $ecret
two rejected the password. Password for sudo on two:
sudo read second
sudo read first $ecret
sudo read second
`
	if got := events(); got != want {
		t.Errorf("got the events:\n%s\nwant:\n%s", got, want)
	}
}

func TestSudoWithOneTryGetsItsOwnPassword(t *testing.T) {
	cs, _ := fakeConnections(t, "first $ecret", "second")
	for _, target := range []string{"one", "strict"} {
		if got, err := cs.asRoot(t.Context(), target, "cat", strings.NewReader("token")); got != "token" || err != nil {
			t.Errorf("%s: the script read %q, with the error %v", target, got, err)
		}
	}
}

func TestFailuresNameTheirCause(t *testing.T) {
	cs, _ := fakeConnections(t)
	for _, c := range []struct{ target, script, want string }{
		{"down", "true", "the SSH connection failed: ssh: connect to host down port 22: Connection refused; check that sshd runs there, or wait"},
		{"one", "true", "sudo needs a password, but there is no terminal"},
		{"free", "echo full >&2; false", "full"},
		{"forced", "true", "failed to run a command as root; log in as root, or as a user with sudo: Please login as admin"},
		{"free", "exit 255", "the SSH connection failed"},
	} {
		if _, err := cs.asRoot(t.Context(), c.target, c.script, nil); !strings.HasPrefix(fmt.Sprint(err), c.want) {
			t.Errorf("%s, %q: got %v, want %q", c.target, c.script, err, c.want)
		}
	}
}

func TestLostConnectionIsReopened(t *testing.T) {
	cs, events := fakeConnections(t)
	_, first := cs.asRoot(t.Context(), "free", "true", nil)
	cs.open["free"].stop()
	<-cs.open["free"].done
	_, second := cs.asRoot(t.Context(), "free", "true", nil)
	if err := errors.Join(first, second); err != nil || events() != "login\nlogin\n" {
		t.Errorf("got the events %q and %v", events(), err)
	}
}

func TestLoginThatWaitsIsShown(t *testing.T) {
	cs, events := fakeConnections(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := cs.asRoot(ctx, "waiting", "true", nil); err != nil || events() != "waiting: ssh: Visit URL\nlogin\n" {
		t.Errorf("got the events %q and %v", events(), err)
	}
}

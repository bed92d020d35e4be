//go:build linux

package vm_test

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/vm"
)

// The helpers in this file are for tests with their own hosts, and clean nothing up.

// step runs a part of a test, and ends the test if it has failed.
func (env testEnv) step(name string, run func()) {
	env.t.Helper()
	start := time.Now()
	if run(); env.t.Failed() {
		env.t.Fatalf("step %q failed", name)
	}
	env.t.Log(name, time.Since(start).Round(time.Second))
}

// script runs shell commands, which must succeed, and returns what they printed.
func (env testEnv) script(h *vm.Host, format string, args ...any) string {
	env.t.Helper()
	return env.run(h, "sh", "-ec", fmt.Sprintf(format, args...))
}

// awaitOutput repeats a command until it succeeds with output that matches a regular expression.
func (env testEnv) awaitOutput(h *vm.Host, want string, args ...string) {
	env.t.Helper()
	pattern := regexp.MustCompile(want)
	var last string
	err := cluster.Eventually(env.t.Context(), waitTimeout, func(ctx context.Context) error {
		out, err := h.Output(ctx, args...)
		if ctx.Err() == nil {
			last = out
		}
		if err == nil && !pattern.MatchString(strings.TrimSpace(out)) {
			err = fmt.Errorf("the output does not match %q", want)
		}
		return err
	})
	if err != nil {
		env.t.Fatalf("%s: %s: %v\n%s", h.Name(), strings.Join(args, " "), err, last)
	}
}

// checkFails runs a command, which must fail with an error that contains want.
func (env testEnv) checkFails(h *vm.Host, want string, args ...string) {
	env.t.Helper()
	if err := h.Run(env.t.Context(), args...); err == nil || !strings.Contains(err.Error(), want) {
		env.t.Errorf("%s: %s: got %v, want an error with %q", h.Name(), strings.Join(args, " "), err, want)
	}
}

func (env testEnv) join(h *vm.Host) {
	env.t.Helper()
	token := env.run(env.manager, "heddle", "token", "create", "worker", "-q")
	env.run(h, "heddle", "join", env.manager.Addr().String(), "--token", token)
}

// background starts a command that runs until it is stopped or the host is powered off.
func (env testEnv) background(h *vm.Host, args ...string) (stop func()) {
	env.t.Helper()
	p, err := h.Start(args...)
	if err != nil {
		env.t.Fatal(err)
	}
	return func() { _ = p.Signal(unix.SIGKILL) }
}

// application is a service with one backend and an ingress port, and a client on another host.
type application struct {
	testEnv
	network, name string
	port          int
	from, to      *vm.Host // of the client and the backend
}

func (a application) client() string  { return a.name + "-client" }
func (a application) backend() string { return a.name + "-backend" }

func (a application) deploy() {
	a.t.Helper()
	a.script(a.manager, "heddle service create %s --network %s -p %d:80", a.name, a.network, a.port)
	a.script(a.from, "heddle attach %s --network %s --tag client", a.client(), a.network)
	a.script(a.to, "heddle attach %s --network %s --tag backend --service %s", a.backend(), a.network, a.name)
	a.serve()
}

func (a application) serve() {
	a.t.Helper()
	a.background(a.to, probeInWorkload(a.backend(), "serve", "-text", a.name)...)
}

// check reaches the backend by its name, by the virtual IP, and from its own host through the other's ingress port.
func (a application) check() {
	a.t.Helper()
	for _, name := range []string{a.backend(), a.name} {
		a.awaitOutput(a.from, "^"+a.name+",", probeInWorkload(a.client(), "fetch", "http://"+name)...)
	}
	a.awaitOutput(a.to, fmt.Sprintf("^%s, asked by %s$", a.name, a.to.Addr()),
		probeArgs("fetch", fmt.Sprintf("http://%s:%d", a.from.Addr(), a.port))...)
}

const onlyHTTP = `[[allow]]
from = ["tag:client", "host"]
to = ["tag:backend"]
ports = ["80/tcp"]`

// checkPolicy applies a policy that allows only HTTP, and leaves it in place.
func (a application) checkPolicy() {
	a.t.Helper()
	ping := probeInWorkload(a.client(), "ping", "-w", "2s", a.endpoint(a.to, a.backend()).IPv4.Addr().String())
	a.awaitOutput(a.from, "", ping...)

	a.script(a.manager, "echo '%s' | heddle policy apply %s -", onlyHTTP, a.network)
	a.check()
	a.awaitOutput(a.from, "", "heddle", "trace", a.client(), a.backend(), "--port", "80")
	a.checkFails(a.from, "", ping...)
}

//go:build linux

package harness

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// HTTPPath is a URL and the client that requests it.
type HTTPPath struct {
	Host     *lab.Host
	Workload string // "" for the host itself
	URL      string
}

// HTTPClient is a running probe that sends requests on a path.
type HTTPClient struct {
	*lab.Process
	HTTPPath
	output string // the file that it prints to
}

// StartHTTPClient runs a probe, with the path's URL as its last argument, until the test ends.
func (env Env) StartHTTPClient(path HTTPPath, name string, flags ...string) HTTPClient {
	env.T.Helper()
	output, err := os.CreateTemp(env.T.TempDir(), name)
	if err != nil {
		env.T.Fatal(err)
	}
	defer output.Close()

	args := probe.Args(name, append(flags, path.URL)...)
	if path.Workload != "" {
		args = InNetns(path.Workload, args)
	}
	p, err := path.Host.Start(lab.Command{Args: args, Stdout: output, Stderr: output})
	if err != nil {
		env.T.Fatal(err)
	}
	env.T.Cleanup(func() { _ = p.Kill() })
	return HTTPClient{p, path, output.Name()}
}

// Lines returns the complete lines that the client has printed.
func (c HTTPClient) Lines() []string {
	text, _ := os.ReadFile(c.output)
	lines := strings.Split(string(text), "\n")
	return lines[:len(lines)-1]
}

// HTTPLoad is a steady stream of requests on several paths.
type HTTPLoad struct {
	Env     Env
	Clients []HTTPClient
}

// StartLoad sends rate requests a second on each path, and returns once each has had a result.
func (env Env) StartLoad(rate int, paths ...HTTPPath) HTTPLoad {
	env.T.Helper()
	load := HTTPLoad{Env: env}
	for _, path := range paths {
		load.Clients = append(load.Clients, env.StartHTTPClient(path, "requests", "-rate", fmt.Sprint(rate)))
	}
	load.Await("the first request ends", func([]string) bool { return true })
	return load
}

// Await waits until the results of every client satisfy done. There is at least one result.
func (l HTTPLoad) Await(what string, done func(results []string) bool) {
	l.Env.T.Helper()
	for _, c := range l.Clients {
		l.Env.WaitFor(SlowTimeout, c.URL+": "+what, func(context.Context) error {
			if results := c.Lines(); len(results) == 0 || !done(results) {
				return fmt.Errorf("the last results are %q", results[max(0, len(results)-5):])
			}
			return nil
		})
	}
}

// AwaitOnly waits until the last requests on every path were all served by the given backends.
func (l HTTPLoad) AwaitOnly(backends ...string) {
	l.Env.T.Helper()
	const streak = 30
	isOther := func(result string) bool {
		_, backend, _ := strings.Cut(result, " ok ")
		return !slices.Contains(backends, backend)
	}
	l.Await(fmt.Sprint("only ", backends, " respond"), func(results []string) bool {
		return len(results) >= streak && !slices.ContainsFunc(results[len(results)-streak:], isOther)
	})
}

// Stop ends the load, and fails the test if a request had another outcome than the allowed ones,
// which are "ok", "refused" and "failed".
func (l HTTPLoad) Stop(allowed ...string) {
	l.Env.T.Helper()
	for _, c := range l.Clients {
		_ = c.Signal(unix.SIGINT)
	}

	for _, c := range l.Clients {
		if err := c.Wait(l.Env.T.Context()); err != nil {
			l.Env.T.Fatalf("%v: %q", err, c.Lines())
		}
		counts := map[string]int{}
		for _, result := range c.Lines() {
			outcome := strings.Fields(result)[1]
			if counts[outcome]++; counts[outcome] <= 3 && !slices.Contains(allowed, outcome) {
				l.Env.T.Error(result)
			}
		}
		l.Env.T.Log(c.URL, counts)
	}
}

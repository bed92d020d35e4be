//go:build linux

package e2e

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// importNginx creates the image dockerd.Nginx on hosts.
func (env dockerEnv) importNginx(hosts ...*lab.Host) {
	env.t.Helper()
	testenv.NeedTools(env.t, "nginx")
	for _, h := range hosts {
		if err := env.engines[h].ImportNginx(env.t.Context()); err != nil {
			env.t.Fatal(err)
		}
	}
}

// httpPath is a URL and the client that requests it.
type httpPath struct {
	host     *lab.Host
	workload string // "" for the host itself
	url      string
}

// httpClient is a running probe that sends requests on a path.
type httpClient struct {
	*lab.Process
	httpPath
	output string // the file that it prints to
}

// startHTTPClient runs a probe, with the path's URL as its last argument, until the test ends.
func (env testEnv) startHTTPClient(path httpPath, name string, flags ...string) httpClient {
	env.t.Helper()
	output, err := os.CreateTemp(env.t.TempDir(), name)
	if err != nil {
		env.t.Fatal(err)
	}
	defer output.Close()

	args := probe.Args(name, append(flags, path.url)...)
	if path.workload != "" {
		args = inNetns(path.workload, args)
	}
	p, err := path.host.Start(lab.Command{Args: args, Stdout: output, Stderr: output})
	if err != nil {
		env.t.Fatal(err)
	}
	env.t.Cleanup(func() { _ = p.Kill() })
	return httpClient{p, path, output.Name()}
}

// lines returns the complete lines that the client has printed.
func (c httpClient) lines() []string {
	text, _ := os.ReadFile(c.output)
	lines := strings.Split(string(text), "\n")
	return lines[:len(lines)-1]
}

// httpLoad is a steady stream of requests on several paths.
type httpLoad struct {
	env     testEnv
	clients []httpClient
}

// startLoad sends rate requests a second on each path, and returns once each has had a result.
func (env testEnv) startLoad(rate int, paths ...httpPath) httpLoad {
	env.t.Helper()
	load := httpLoad{env: env}
	for _, path := range paths {
		load.clients = append(load.clients, env.startHTTPClient(path, "requests", "-rate", fmt.Sprint(rate)))
	}
	load.await("the first request ends", func([]string) bool { return true })
	return load
}

// await waits until the results of every client satisfy done. There is at least one result.
func (l httpLoad) await(what string, done func(results []string) bool) {
	l.env.t.Helper()
	for _, c := range l.clients {
		l.env.waitFor(slowTimeout, c.url+": "+what, func(context.Context) error {
			if results := c.lines(); len(results) == 0 || !done(results) {
				return fmt.Errorf("the last results are %q", results[max(0, len(results)-5):])
			}
			return nil
		})
	}
}

// awaitOnly waits until the last requests on every path were all served by the given backends.
func (l httpLoad) awaitOnly(backends ...string) {
	l.env.t.Helper()
	const streak = 30
	isOther := func(result string) bool {
		_, backend, _ := strings.Cut(result, " ok ")
		return !slices.Contains(backends, backend)
	}
	l.await(fmt.Sprint("only ", backends, " respond"), func(results []string) bool {
		return len(results) >= streak && !slices.ContainsFunc(results[len(results)-streak:], isOther)
	})
}

// stop ends the load, and fails the test if a request had another outcome than the allowed ones,
// which are "ok", "refused" and "failed".
func (l httpLoad) stop(allowed ...string) {
	l.env.t.Helper()
	for _, c := range l.clients {
		_ = c.Signal(unix.SIGINT)
	}

	for _, c := range l.clients {
		if err := c.Wait(l.env.t.Context()); err != nil {
			l.env.t.Fatalf("%v: %q", err, c.lines())
		}
		counts := map[string]int{}
		for _, result := range c.lines() {
			outcome := strings.Fields(result)[1]
			if counts[outcome]++; counts[outcome] <= 3 && !slices.Contains(allowed, outcome) {
				l.env.t.Error(result)
			}
		}
		l.env.t.Log(c.url, counts)
	}
}

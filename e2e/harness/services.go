//go:build linux

package harness

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// CachedHealth returns a workload's health according to h's cached state.
func CachedHealth(h *lab.Host, network, workload string) (string, error) {
	var held struct{ Endpoints []cluster.Endpoint }
	if err := cluster.Daemon(h).Get(context.Background(), "/v1/copy", &held); err != nil {
		return "", err
	}
	for _, e := range held.Endpoints {
		if e.Network == network && e.Name == workload {
			return e.Health, nil
		}
	}
	return "", fmt.Errorf("%s has no record of %s", h.Name(), workload)
}

// AwaitHealth waits until a workload's health starts with state on every host, and returns the time
// elapsed since from.
func (env Env) AwaitHealth(from time.Time, network, workload, state string) time.Duration {
	env.T.Helper()
	var last time.Duration
	for _, h := range env.Hosts() {
		for {
			got, err := CachedHealth(h, network, workload)
			if err == nil && strings.HasPrefix(got, state) {
				break
			}
			if time.Since(from) > testenv.Timeout {
				env.T.Fatalf("%s reports %s as %q, want %q: %v", h.Name(), workload, got, state, err)
			}
			time.Sleep(time.Millisecond)
		}
		last = max(last, time.Since(from))
	}
	return last
}

// AttachWithCheck attaches a workload with a health check.
func (env Env) AttachWithCheck(h *lab.Host, name, network string, check map[string]any) {
	env.T.Helper()
	output, err := cluster.Daemon(h).Call(env.T.Context(), http.MethodPost, "/v1/attach", map[string]any{"name": name, "network": network, "health": check})
	env.T.Cleanup(func() { _, _ = env.Do(context.Background(), h, "detach", name) })
	if err != nil || strings.Contains(string(output), `"error"`) {
		env.T.Fatalf("%v: %s", err, output)
	}
}

// InspectService returns the result of service inspect on h.
func (env Env) InspectService(h *lab.Host, ref string) cluster.Service {
	env.T.Helper()
	var rows []cluster.Service
	env.HeddleJSON(h, &rows, "service", "inspect", ref)
	return rows[0]
}

// AwaitBackendState waits until service ps shows a workload in the given state, with a detail that
// starts with detail.
func (env Env) AwaitBackendState(h *lab.Host, ref, node, workload, state, detail string) {
	env.T.Helper()
	line := "{{.Node}}/{{.Workload}} {{if .Used}}used{{end}}{{.Out}} {{.Detail}}"
	env.WaitFor(testenv.Timeout, fmt.Sprintf("%s of %s is %s", workload, ref, state), func(ctx context.Context) error {
		out, err := env.Do(ctx, h, "service", "ps", ref, "--format", line)
		want := strings.TrimSpace(fmt.Sprintf("%s/%s %s %s", node, workload, state, detail))
		if err == nil && !slices.ContainsFunc(strings.Split(out, "\n"), func(l string) bool { return strings.HasPrefix(l, want) }) {
			err = fmt.Errorf("no line starts with %q in:\n%s", want, out)
		}
		return err
	})
}

// AwaitReplyFrom waits until a backend answers a client at an address.
func (env Env) AwaitReplyFrom(h *lab.Host, client, proto string, to netip.AddrPort, backend string) {
	env.T.Helper()
	env.WaitFor(30*time.Second, fmt.Sprintf("%s reaches %s/%s", client, to, proto), func(ctx context.Context) error {
		out, err := h.Output(ctx, InNetns(client, probe.Args("greet", "-n", "3", "-proto", proto, to.String()))...)
		var got probe.GreetResult
		if err == nil {
			err = json.Unmarshal([]byte(out), &got)
		}
		if err != nil || got.By[backend] != 3 {
			return fmt.Errorf("%s: %v", out, err)
		}
		return nil
	})
}

// CreateVIPService creates a service that is removed when the test ends, and returns its virtual
// IPs. It forwards TCP and UDP port 80 to port 8080.
func (env Env) CreateVIPService(h *lab.Host, network string, flags ...string) (vips []netip.Addr) {
	env.T.Helper()
	env.Heddle(h, append([]string{"service", "create", "shop", "--network", network, "--port", "80:8080", "--port", "80:8080/udp"}, flags...)...)
	env.T.Cleanup(func() { _, _ = env.Do(context.Background(), h, "service", "rm", network+"/shop") })
	return env.InspectService(h, network+"/shop").VIPs
}

// StartBackend attaches a backend of the service that replies with its own name.
func (env Env) StartBackend(h *lab.Host, name, network string) (cluster.Endpoint, *lab.Process) {
	env.T.Helper()
	e := env.Attach(h, name, network, "--service", "shop")
	return e, env.StartInWorkload(h, name, probe.Args("answer", "-name", name)...)
}

// Greet runs the greet probe and returns its result.
func (env Env) Greet(h *lab.Host, wrap func([]string) []string, to netip.Addr, flags ...string) (got probe.GreetResult) {
	env.T.Helper()
	out, err := h.Output(env.T.Context(), wrap(probe.Args("greet", append(flags, netip.AddrPortFrom(to, 80).String())...))...)
	if err == nil {
		err = json.Unmarshal([]byte(out), &got)
	}
	if err != nil {
		env.T.Fatalf("greet %s on %s: %v: %s", to, h.Name(), err, out)
	}
	return got
}

// StartGreeting runs the greet probe in the background. The returned function waits up to timeout
// for it to exit, interrupts it otherwise, and returns its result.
func (env Env) StartGreeting(h *lab.Host, workload string, to netip.Addr, flags ...string) func(timeout time.Duration) probe.GreetResult {
	env.T.Helper()
	done := make(chan error, 1)
	args := append([]string{"-n", "0", "-every", "2ms"}, flags...)
	out, err := os.Create(filepath.Join(env.T.TempDir(), "asked"))
	if err != nil {
		env.T.Fatal(err)
	}
	p, err := h.Start(lab.Command{Args: InNetns(workload, probe.Args("greet", append(args, netip.AddrPortFrom(to, 80).String())...)), Stdout: out})
	if err != nil {
		env.T.Fatal(err)
	}
	go func() { done <- p.Wait(context.Background()) }()
	return func(timeout time.Duration) (got probe.GreetResult) {
		env.T.Helper()
		var err error
		select {
		case err = <-done:
		case <-time.After(timeout):
			_ = p.Signal(2)
			err = <-done
		}
		b, rerr := os.ReadFile(out.Name())
		if err := errors.Join(err, rerr, json.Unmarshal(b, &got)); err != nil {
			env.T.Fatalf("%v: %s", err, b)
		}
		return got
	}
}

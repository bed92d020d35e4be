//go:build linux

package harness

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// Ping sends one echo request from a workload to each address. The replies must arrive within a
// second.
func (env Env) Ping(h *lab.Host, workload string, to ...netip.Addr) error {
	args := []string{}
	for _, a := range to {
		args = append(args, a.String())
	}
	return h.Run(env.T.Context(), InNetns(workload, probe.Args("ping", args...))...)
}

// CheckReachable fails the test unless the first ping to each of the endpoint's addresses gets a
// reply.
func (env Env) CheckReachable(h *lab.Host, workload string, to cluster.Endpoint) {
	env.T.Helper()
	for _, a := range EndpointAddrs(to) {
		if err := env.Ping(h, workload, a); err != nil {
			env.T.Errorf("%s cannot reach %s: %v", workload, to.Name, err)
		}
	}
}

// StartPing pings from a workload every 10 ms. The returned function stops it and fails the test,
// with the times of the losses, if any ping was lost.
func (env Env) StartPing(h *lab.Host, workload string, to ...netip.Addr) func() {
	env.T.Helper()
	return env.StartPingWith(h, 10*time.Millisecond, to, func(args []string) []string { return InNetns(workload, args) })
}

// StartPingWith is like StartPing, with a custom interval and command wrapper.
func (env Env) StartPingWith(h *lab.Host, every time.Duration, to []netip.Addr, wrap func(args []string) []string) func() {
	env.T.Helper()
	errs, err := os.CreateTemp(env.T.TempDir(), "ping")
	if err != nil {
		env.T.Fatal(err)
	}
	args := []string{"-c", "0", "-i", every.String()}
	for _, a := range to {
		args = append(args, a.String())
	}
	p, err := h.Start(lab.Command{Args: wrap(probe.Args("ping", args...)), Stdout: errs, Stderr: errs})
	if err != nil {
		env.T.Fatal(err)
	}
	return func() {
		env.T.Helper()
		_ = p.Signal(2)
		err := p.Wait(env.T.Context())
		b, _ := os.ReadFile(errs.Name())
		if output := strings.TrimSpace(string(b)); err != nil {
			env.T.Errorf("traffic to %s was lost: %s", to, output)
		} else {
			env.T.Log(output)
		}
	}
}

// MeasureOutage pings an address 100 times a second. The returned function stops it and returns the
// longest interval without a reply.
func (env Env) MeasureOutage(h *lab.Host, workload string, to netip.Addr) func() time.Duration {
	env.T.Helper()
	output, err := os.CreateTemp(env.T.TempDir(), "ping")
	if err != nil {
		env.T.Fatal(err)
	}
	p, err := h.Start(lab.Command{Args: InNetns(workload, probe.Args("ping", "-c", "0", "-i", "10ms", "-w", "50ms", to.String())), Stdout: output})
	if err != nil {
		env.T.Fatal(err)
	}
	return func() time.Duration {
		_ = p.Signal(2)
		_ = p.Wait(env.T.Context()) // fails because some pings were lost
		b, _ := os.ReadFile(output.Name())
		_, text, _ := strings.Cut(string(b), "longest gap ")
		text, _, _ = strings.Cut(text, "\n")
		gap, err := time.ParseDuration(text)
		if err != nil {
			env.T.Fatalf("unexpected probe output %q", b)
		}
		return gap
	}
}

// PingUnfragmented sends a packet of the given size to each address, with fragmentation prohibited.
func (env Env) PingUnfragmented(h *lab.Host, workload string, size int, to []netip.Addr) error {
	var errs []error
	for _, a := range to {
		errs = append(errs, h.Run(env.T.Context(), InNetns(workload, probe.Args("whole", "-size", fmt.Sprint(size), a.String()))...))
	}
	return errors.Join(errs...)
}

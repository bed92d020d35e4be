//go:build linux

package vm_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/e2e/vm"
)

func TestMain(m *testing.M) {
	lab.Main()
	vm.Main()
	probe.Main()
	code := m.Run()
	if err := errors.Join(shared.close(), containers.close(), standalone.close()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

// shared and containers are the clusters that the tests share: a manager and two workers, as virtual
// machines and as containers. standalone is two virtual machines outside any cluster. Each test must
// leave them as it found them.
var (
	shared     = lazyLab{cfg: vm.Config{Hosts: 3, Files: addKernelTests}, prepare: formCluster}
	containers = lazyLab{cfg: vm.Config{Hosts: 3, Containers: true}, prepare: formCluster}
	standalone = lazyLab{cfg: vm.Config{Hosts: 2}, prepare: enableDaemons}
)

// lazyLab boots its hosts for the first test that needs them.
type lazyLab struct {
	cfg     vm.Config
	prepare func(ctx context.Context, hosts []*vm.Host) error

	mu  sync.Mutex
	lab *vm.Lab
	err error
}

func (l *lazyLab) env(t *testing.T) testEnv {
	t.Helper()
	if reason := vm.Missing(); reason != "" {
		t.Skip(reason)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lab == nil && l.err == nil {
		if l.lab, l.err = vm.New(context.Background(), l.cfg); l.err == nil {
			l.err = l.prepare(context.Background(), l.lab.Hosts())
		}
	}
	if l.err != nil {
		t.Fatal("failed to set up the shared hosts:", l.err)
	}
	l.lab.CPUMeter().Report(t)
	e := testEnv{Lab: l.lab, t: t}
	t.Cleanup(e.dumpLogsOnFailure)
	return e
}

func (l *lazyLab) close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lab == nil {
		return nil
	}
	return l.lab.Close()
}

// network is the network that formCluster creates.
const network = "blue"

// kernelTests is the path of the datapath/kernel test binary in the hosts.
const kernelTests = "/usr/local/lib/heddle-lab/kernel.test"

func addKernelTests(root string) error {
	cmd := exec.Command("go", "test", "-c", "-ldflags", "-s -w", "-o", root+kernelTests, "github.com/heddle-net/heddle/datapath/kernel")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("failed to build the datapath/kernel tests: %w: %s", err, out)
	}
	return nil
}

// testEnv holds the hosts under test. Its helpers report failures to t.
type testEnv struct {
	*vm.Lab
	t                     *testing.T
	manager, hostA, hostB *vm.Host // manager is nil without a cluster
}

// sharedCluster returns a cluster of one manager and the workers hostA and hostB, on Debian's kernel.
func sharedCluster(t *testing.T) testEnv {
	t.Helper()
	return shared.env(t).withRoles()
}

// systemdCluster is like sharedCluster, for tests that do not need Debian's kernel. Its hosts are
// containers.
func systemdCluster(t *testing.T) testEnv {
	t.Helper()
	return containers.env(t).withRoles()
}

func (env testEnv) withRoles() testEnv {
	env.manager, env.hostA, env.hostB = env.Hosts()[0], env.Hosts()[1], env.Hosts()[2]
	return env
}

// ownHosts boots hosts for this test only.
func ownHosts(t *testing.T, cfg vm.Config) testEnv {
	t.Helper()
	l := &lazyLab{cfg: cfg, prepare: func(context.Context, []*vm.Host) error { return nil }}
	t.Cleanup(func() {
		if err := l.close(); err != nil {
			t.Error(err)
		}
	})
	return l.env(t)
}

// standaloneHosts returns two hosts that are not in a cluster.
func standaloneHosts(t *testing.T) testEnv {
	t.Helper()
	env := standalone.env(t)
	env.hostA, env.hostB = env.Hosts()[0], env.Hosts()[1]
	return env
}

// enableDaemons enables and starts the heddle unit on all hosts.
func enableDaemons(ctx context.Context, hosts []*vm.Host) error {
	errs := make([]error, len(hosts))
	var wg sync.WaitGroup
	for i, h := range hosts {
		wg.Go(func() { errs[i] = h.Run(ctx, "systemctl", "enable", "--now", "heddle") })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// formCluster creates a cluster with one network.
func formCluster(ctx context.Context, hosts []*vm.Host) error {
	if err := enableDaemons(ctx, hosts); err != nil {
		return err
	}
	if err := hosts[0].Run(ctx, "heddle", "init"); err != nil {
		return err
	}
	token, err := hosts[0].Output(ctx, "heddle", "token", "create", "worker", "-q")
	if err != nil {
		return err
	}
	for _, h := range hosts[1:] {
		if err := h.Run(ctx, "heddle", "join", hosts[0].Addr().String(), "--token", strings.TrimSpace(token)); err != nil {
			return err
		}
	}
	return hosts[0].Run(ctx, "heddle", "network", "create", network, "--ipv6")
}

// dumpLogsOnFailure prints the hosts' logs if the test has failed.
func (env testEnv) dumpLogsOnFailure() {
	if !env.t.Failed() {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	for _, h := range env.Hosts() {
		for _, args := range [][]string{{"journalctl", "-u", "heddle", "-n", "25", "-o", "cat", "--no-pager"}, {"systemctl", "--failed", "--no-pager"}} {
			out, err := h.Output(ctx, args...)
			env.t.Logf("%s: %s: %v\n%s", h.Name(), strings.Join(args, " "), err, out)
		}
		env.t.Logf("%s: recent console output:\n%s", h.Name(), h.Console())
	}
}

// run runs a command on a host, which must succeed, and returns what it printed.
func (env testEnv) run(h *vm.Host, args ...string) string {
	env.t.Helper()
	out, err := h.Output(env.t.Context(), args...)
	if err != nil {
		env.t.Fatal(err)
	}
	return strings.TrimSpace(out)
}

// attach attaches a workload that is detached when the test ends.
func (env testEnv) attach(h *vm.Host, name string, flags ...string) cluster.Endpoint {
	env.t.Helper()
	return env.attachTo(network, h, name, flags...)
}

func (env testEnv) attachTo(network string, h *vm.Host, name string, flags ...string) cluster.Endpoint {
	env.t.Helper()
	env.run(h, append([]string{"heddle", "attach", name, "--network", network}, flags...)...)
	env.t.Cleanup(func() {
		if err := h.Run(context.Background(), "heddle", "detach", name); err != nil {
			env.t.Error(err)
		}
	})
	return env.endpoint(h, name)
}

// endpoint returns the endpoint of a workload on h.
func (env testEnv) endpoint(h *vm.Host, name string) cluster.Endpoint {
	env.t.Helper()
	var rows []cluster.Endpoint
	if err := json.Unmarshal([]byte(env.run(h, "heddle", "endpoint", "ls", "--local", "--format", "json")), &rows); err != nil {
		env.t.Fatal(err)
	}
	for _, r := range rows {
		if r.Name == name {
			return r
		}
	}
	env.t.Fatalf("%s does not list its workload %s", h.Name(), name)
	return cluster.Endpoint{}
}

// probeArgs returns the command line that runs a probe on a host.
func probeArgs(args ...string) []string {
	p := probe.Args(args[0], args[1:]...)
	p[0] = vm.Program
	return p
}

// probeInWorkload returns the command line that runs a probe in a workload's namespace.
func probeInWorkload(workload string, args ...string) []string {
	return append([]string{"ip", "netns", "exec", workload}, probeArgs(args...)...)
}

func endpointAddrs(e cluster.Endpoint) []netip.Addr {
	return []netip.Addr{e.IPv4.Addr(), e.IPv6.Addr()}
}

// checkReachable fails the test unless the first ping to each address gets a reply, which may take
// more than a second under emulation.
func (env testEnv) checkReachable(h *vm.Host, workload string, to cluster.Endpoint) {
	env.t.Helper()
	for _, a := range endpointAddrs(to) {
		if err := h.Run(env.t.Context(), probeInWorkload(workload, "ping", "-w", "15s", a.String())...); err != nil {
			env.t.Errorf("%s does not reach %s: %v", workload, to.Name, err)
		}
	}
}

// startPing pings both addresses of a workload every 10 ms. The returned function stops it and
// fails the test if any ping was lost.
func (env testEnv) startPing(h *vm.Host, workload string, to cluster.Endpoint) func() {
	env.t.Helper()
	var streams []*vm.Process
	for _, a := range endpointAddrs(to) {
		p, err := h.Start(probeInWorkload(workload, "ping", "-c", "0", "-i", "10ms", "-w", "15s", a.String())...)
		if err != nil {
			env.t.Fatal(err)
		}
		streams = append(streams, p)
	}
	return func() {
		env.t.Helper()
		for _, p := range streams {
			_ = p.Signal(unix.SIGINT)
			out, err := p.Wait(env.t.Context())
			env.t.Log(strings.TrimSpace(out))
			if err != nil {
				env.t.Errorf("traffic to %s was lost: %v", to.Name, err)
			}
		}
	}
}

// waitTimeout is the deadline for anything that must happen. The speed of emulation varies by a
// factor of three between machines.
const waitTimeout = 5 * time.Minute

// waitFor fails the test unless the step succeeds within waitTimeout.
func (env testEnv) waitFor(what string, step func(context.Context) error) {
	env.t.Helper()
	if err := cluster.Eventually(env.t.Context(), waitTimeout, step); err != nil {
		env.t.Errorf("%s: %v", what, err)
	}
}

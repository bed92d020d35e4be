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
	if err := errors.Join(shared.close(), standalone.close(), bare.close()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

// shared is the cluster that the tests share: a manager and two workers. standalone is two hosts
// outside any cluster. Each test must leave them as it found them.
var (
	shared     = lazyLab{cfg: vm.Config{Hosts: 3, Files: addKernelTests}, prepare: formCluster}
	standalone = lazyLab{cfg: vm.Config{Hosts: 2}, prepare: enable}
)

// lazyLab boots its hosts for the first test that needs them.
type lazyLab struct {
	cfg     vm.Config
	prepare func(ctx context.Context, hosts []*vm.Host) error

	mu  sync.Mutex
	lab *vm.Lab
	err error
}

func (o *lazyLab) world(t *testing.T) world {
	t.Helper()
	if why := vm.Missing(); why != "" {
		t.Skip(why)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.lab == nil && o.err == nil {
		if o.lab, o.err = vm.New(context.Background(), o.cfg); o.err == nil {
			o.err = o.prepare(context.Background(), o.lab.Hosts())
		}
	}
	if o.err != nil {
		t.Fatal("failed to set up the shared hosts:", o.err)
	}
	w := world{Lab: o.lab, t: t}
	t.Cleanup(w.logs)
	return w
}

func (o *lazyLab) close() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.lab == nil {
		return nil
	}
	return o.lab.Close()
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

// world is the hosts under test.
type world struct {
	*vm.Lab
	t                 *testing.T
	manager, one, two *vm.Host // manager is nil without a cluster
}

// common returns the shared cluster.
func common(t *testing.T) world {
	t.Helper()
	w := shared.world(t)
	w.manager, w.one, w.two = w.Hosts()[0], w.Hosts()[1], w.Hosts()[2]
	return w
}

// alone returns the standalone hosts.
func alone(t *testing.T) world {
	t.Helper()
	w := standalone.world(t)
	w.one, w.two = w.Hosts()[0], w.Hosts()[1]
	return w
}

// enable enables and starts the heddle unit on all hosts.
func enable(ctx context.Context, hosts []*vm.Host) error {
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
	if err := enable(ctx, hosts); err != nil {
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

// logs prints the hosts' logs if the test has failed.
func (w world) logs() {
	if !w.t.Failed() {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	for _, h := range w.Hosts() {
		for _, args := range [][]string{{"journalctl", "-u", "heddle", "-n", "25", "-o", "cat", "--no-pager"}, {"systemctl", "--failed", "--no-pager"}} {
			out, err := h.Output(ctx, args...)
			w.t.Logf("%s: %s: %v\n%s", h.Name(), strings.Join(args, " "), err, out)
		}
		w.t.Logf("%s: recent console output:\n%s", h.Name(), h.Console())
	}
}

// ok runs a command on a host, which must succeed, and returns what it printed.
func (w world) ok(h *vm.Host, args ...string) string {
	w.t.Helper()
	out, err := h.Output(w.t.Context(), args...)
	if err != nil {
		w.t.Fatal(err)
	}
	return strings.TrimSpace(out)
}

// attach attaches a workload that is detached when the test ends.
func (w world) attach(h *vm.Host, name string, flags ...string) cluster.Endpoint {
	w.t.Helper()
	return w.attachTo(network, h, name, flags...)
}

func (w world) attachTo(network string, h *vm.Host, name string, flags ...string) cluster.Endpoint {
	w.t.Helper()
	w.ok(h, append([]string{"heddle", "attach", name, "--network", network}, flags...)...)
	w.t.Cleanup(func() {
		if err := h.Run(context.Background(), "heddle", "detach", name); err != nil {
			w.t.Error(err)
		}
	})
	return w.endpoint(h, name)
}

// endpoint returns the endpoint of a workload on h.
func (w world) endpoint(h *vm.Host, name string) cluster.Endpoint {
	w.t.Helper()
	var rows []cluster.Endpoint
	if err := json.Unmarshal([]byte(w.ok(h, "heddle", "endpoint", "ls", "--local", "--format", "json")), &rows); err != nil {
		w.t.Fatal(err)
	}
	for _, r := range rows {
		if r.Name == name {
			return r
		}
	}
	w.t.Fatalf("%s does not list its workload %s", h.Name(), name)
	return cluster.Endpoint{}
}

// program returns the command line that runs a probe on a host.
func program(args ...string) []string {
	p := probe.Args(args[0], args[1:]...)
	p[0] = vm.Program
	return p
}

// in returns the command line that runs a probe in a workload's namespace.
func in(workload string, args ...string) []string {
	return append([]string{"ip", "netns", "exec", workload}, program(args...)...)
}

func addrs(e cluster.Endpoint) []netip.Addr { return []netip.Addr{e.IPv4.Addr(), e.IPv6.Addr()} }

// reaches fails the test unless the first ping to each address gets a reply, which may take more
// than a second under emulation.
func (w world) reaches(h *vm.Host, workload string, to cluster.Endpoint) {
	w.t.Helper()
	for _, a := range addrs(to) {
		if err := h.Run(w.t.Context(), in(workload, "ping", "-w", "5s", a.String())...); err != nil {
			w.t.Errorf("%s does not reach %s: %v", workload, to.Name, err)
		}
	}
}

// stream pings both addresses of a workload every 10 ms. The returned function stops it and fails
// the test if any ping was lost.
func (w world) stream(h *vm.Host, workload string, to cluster.Endpoint) func() {
	w.t.Helper()
	return w.streamEvery("10ms", h, workload, to)
}

func (w world) streamEvery(interval string, h *vm.Host, workload string, to cluster.Endpoint) func() {
	w.t.Helper()
	var streams []*vm.Process
	for _, a := range addrs(to) {
		p, err := h.Start(in(workload, "ping", "-c", "0", "-i", interval, "-w", "3s", a.String())...)
		if err != nil {
			w.t.Fatal(err)
		}
		streams = append(streams, p)
	}
	return func() {
		w.t.Helper()
		for _, p := range streams {
			_ = p.Signal(unix.SIGINT)
			out, err := p.Wait(w.t.Context())
			w.t.Log(strings.TrimSpace(out))
			if err != nil {
				w.t.Errorf("traffic to %s was lost: %v", to.Name, err)
			}
		}
	}
}

// soon fails the test unless the step succeeds within d.
func (w world) soon(d time.Duration, what string, step func(context.Context) error) {
	w.t.Helper()
	if err := cluster.Eventually(w.t.Context(), d, step); err != nil {
		w.t.Errorf("%s: %v", what, err)
	}
}

//go:build linux

package robustness

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/e2e/released"
	"github.com/heddle-net/heddle/e2e/robustness/model"
)

// The hosts beside the model's nodes.
const (
	routerHost  = "n6" // of the NATed node
	outsideHost = "n7" // has the external clients, the partner of egress traffic, and the devices
)

var (
	strangerAddr   = netip.MustParseAddr("192.168.77.107") // a second address of the outside host
	egressFloating = netip.MustParseAddr("192.168.77.100")
)

const commandTimeout = 2 * time.Minute

// testbed is the lab of one run. Its methods do nothing once a command has failed, so that an
// action reads like the script that a user would type.
type testbed struct {
	ctx context.Context
	err error // the first failure

	lab       *lab.Lab
	binary    string // this build
	engines   map[string]*dockerd.Engine
	powerOn   map[string]func(context.Context) (*lab.Host, error)
	guests    map[string]*lab.Process // the hypervisors of VMs
	firewalls map[string]string       // the saved rulesets, which hosts load when they boot

	// commands and warnings are those of the current step.
	commands []string
	warnings string
}

func newTestbed(ctx context.Context, c *model.Cluster, plan model.Plan) (*testbed, error) {
	dir, err := cluster.Bin()
	if err != nil {
		return nil, err
	}
	b := &testbed{
		ctx: ctx, binary: filepath.Join(dir, "heddle"), engines: map[string]*dockerd.Engine{},
		powerOn: map[string]func(context.Context) (*lab.Host, error){}, guests: map[string]*lab.Process{},
		firewalls: map[string]string{},
	}

	first := b.binary
	if c.Features.Has(model.Upgrade) {
		if first, err = released.Binary(ctx); err != nil {
			return nil, err
		}
	}
	asOnDistributions := []string{"HEDDLE_TEST_WITHOUT=udp-decap"}
	if b.lab, err = lab.New(ctx, "robustness", lab.Config{Hosts: len(model.Nodes) + 2, Bin: dir, Env: asOnDistributions}); err != nil {
		return nil, err
	}

	for _, name := range plan.HostsOf("fill-disk") {
		if slices.Contains(model.DockerNodes, name) {
			b.run(name, "mkdir", "/var/lib/heddle/docker")
		}
		b.must(b.host(name).UseSmallDisk(ctx))
	}
	for _, name := range plan.HostsOf("set-clock") {
		b.must(b.host(name).UseClock(probe.Args("clock")))
	}
	b.startHosts(c, first)
	b.formCluster(c)
	if b.err != nil {
		return nil, errors.Join(b.err, b.close())
	}
	return b, nil
}

func (b *testbed) startHosts(c *model.Cluster, binary string) {
	nat := lab.HomeNAT
	if c.Features.Has(model.SymmetricNAT) {
		nat = lab.SymmetricNAT
	}
	b.must(b.lab.NAT(nat, b.host(routerHost), b.host(model.NATedNode)))
	b.sh(outsideHost, fmt.Sprintf("ip address add %s/24 dev eth0", strangerAddr))

	for _, name := range model.Nodes {
		b.host(name).Install(binary)
		b.startDaemon(name)
	}
	for _, name := range model.DockerNodes {
		b.startDocker(name)
		b.do(func() error { return b.engines[name].ImportBusybox(b.ctx) })
	}

	if c.Features.Has(model.Load) {
		for range 2 {
			_, err := b.host(outsideHost).Start(lab.Command{Args: []string{"sh", "-c", "while :; do :; done"}})
			b.must(err)
		}
	}
}

func (b *testbed) formCluster(c *model.Cluster) {
	first := model.Nodes[0]
	b.heddle(first, "init", "--advertise-addr", b.addr(first))
	for _, name := range model.Nodes[1:] {
		b.join(name, first, c.Hosts[name].Manager)
	}

	for _, name := range []string{model.Blue, model.Green} {
		b.heddle(first, "network", "create", name, "--subnet", model.Subnets[name]+".0.0/24",
			fmt.Sprint("--encrypted=", c.Networks[name].Encrypted))
	}
}

func (b *testbed) join(name, manager string, asManager bool) {
	role := "worker"
	if asManager {
		role = "manager"
	}
	b.heddle(name, "join", b.addr(manager), "--token", b.heddle(manager, "token", "create", role, "-q"))
}

func (b *testbed) close() error {
	var errs []error
	for name, engine := range b.engines {
		if b.powerOn[name] != nil { // the engine cleans up through its host
			h, err := b.powerOn[name](context.Background())
			if errs = append(errs, err); err != nil {
				continue
			}
			engine = dockerd.New(h)
		}
		errs = append(errs, engine.Close())
	}
	return errors.Join(append(errs, b.lab.Close())...)
}

func (b *testbed) host(name string) *lab.Host { return b.lab.Host(int(name[1] - '0')) }

func (b *testbed) addr(host string) string { return b.host(host).Addr().String() }

func (b *testbed) must(err error) {
	if b.err == nil {
		b.err = err
	}
}

func (b *testbed) do(fn func() error) {
	if b.err == nil {
		b.err = fn()
	}
}

// await waits for something that the product does in the background.
func (b *testbed) await(what string, condition func(context.Context) error) {
	b.do(func() error {
		if err := cluster.Eventually(b.ctx, settleTimeout, condition); err != nil {
			return fmt.Errorf("failed to wait until %s: %w", what, err)
		}
		return nil
	})
}

// note adds a line to the step's transcript.
func (b *testbed) note(host, format string, args ...any) {
	if b.err == nil {
		b.commands = append(b.commands, host+"# "+fmt.Sprintf(format, args...))
	}
}

// attempt runs a command that may fail, and returns its output and standard error.
func (b *testbed) attempt(host string, args ...string) (stdout, stderr string, err error) {
	ctx, cancel := context.WithTimeout(b.ctx, commandTimeout)
	defer cancel()

	// OutputOf returns standard error only with a failure, but warnings matter here.
	file := "/run/lab/stderr"
	h := b.host(host)
	if args[0] == "heddle" {
		args = append([]string{h.Program(args...)}, args[1:]...)
	}
	stdout, err = h.Output(ctx, append([]string{"sh", "-c", `exec "$@" 2>` + file, "sh"}, args...)...)
	text, _ := os.ReadFile(h.Path(file))
	if exit, ok := errors.AsType[*lab.ExitError](err); ok {
		exit.Args, exit.Stderr = args, string(text)
	}
	return strings.TrimSpace(stdout), string(text), err
}

// run runs a command that must succeed, and returns its output.
func (b *testbed) run(host string, args ...string) string {
	if b.err != nil {
		return ""
	}
	b.note(host, "%s", quote(args))
	stdout, stderr, err := b.attempt(host, args...)
	b.must(err)

	for line := range strings.Lines(stderr) {
		if strings.Contains(line, "warning") {
			b.warnings += line
			b.commands = append(b.commands, strings.TrimSpace(line))
		}
	}
	return stdout
}

// refuse runs a command that must fail, and give a reason.
func (b *testbed) refuse(host, reason string, args ...string) {
	b.note(host, "! %s", quote(args))
	b.do(func() error {
		if _, stderr, err := b.attempt(host, args...); err == nil || !strings.Contains(stderr, reason) {
			return fmt.Errorf("%s: %s should fail with %q, but printed %q", host, quote(args), reason, stderr)
		}
		return nil
	})
}

func (b *testbed) heddle(host string, args ...string) string {
	return b.run(host, append([]string{"heddle"}, args...)...)
}

func (b *testbed) docker(host string, args ...string) string {
	return b.run(host, append([]string{"docker"}, args...)...)
}

func (b *testbed) sh(host, script string) string { return b.run(host, "sh", "-ec", script) }

func (b *testbed) writeFile(host, path, text string) {
	b.note(host, "printf %q > %s", text, path)
	b.do(func() error { return os.WriteFile(b.host(host).Path(path), []byte(text), 0o600) })
}

var plainWord = regexp.MustCompile(`^[\w@%+=:,./-]+$`)

// quote returns a command as one line for a shell.
func quote(args []string) string {
	var words []string
	for _, arg := range args {
		if !plainWord.MatchString(arg) {
			arg = "'" + strings.NewReplacer("'", `'\''`, "\n", "; ", "\t", "").Replace(arg) + "'"
		}
		words = append(words, arg)
	}
	return strings.Join(words, " ")
}

func (b *testbed) startDaemon(host string) {
	b.note(host, "systemctl start heddle")
	b.do(func() error { return b.host(host).StartDaemon() })
}

// stopDaemon takes the value of a step, "term" or "kill".
func (b *testbed) stopDaemon(host, signal string) {
	if signal == "kill" {
		b.note(host, "systemctl kill --signal KILL heddle")
		b.do(b.host(host).KillDaemon)
		return
	}
	b.note(host, "systemctl stop heddle")
	b.do(b.host(host).StopDaemon)
}

// stopUnit is like stopDaemon if no restart follows, so that systemd closes the DNS sockets.
func (b *testbed) stopUnit(host, signal string) {
	b.stopDaemon(host, signal)
	b.do(func() error { return b.host(host).DropStoredFDs(b.ctx) })
}

func (b *testbed) startDocker(host string) {
	b.note(host, "systemctl start docker")
	b.engines[host] = dockerd.New(b.host(host))
	b.do(func() error { return b.engines[host].Start(b.ctx) })
}

func (b *testbed) powerOff(host string) {
	b.note(host, "(loses power)")
	b.do(func() (err error) {
		b.powerOn[host], err = b.lab.PowerOff(b.host(host))
		return err
	})
}

// The files that a host can lose.
const (
	allFiles    = "/var/lib/heddle/*"
	recordsFile = "/var/lib/heddle/peers.jsonl"
)

// boot starts a host that has lost power, and perhaps some files.
func (b *testbed) boot(host string, lost ...string) {
	b.note(host, "(boots)")
	b.do(func() error {
		powerOn := b.powerOn[host]
		delete(b.powerOn, host)
		_, err := powerOn(b.ctx)
		return err
	})
	for _, pattern := range lost {
		b.sh(host, "rm -r "+pattern)
	}
	b.loadFirewall(host)

	b.startDaemon(host)
	if b.engines[host] != nil {
		b.startDocker(host)
	}
}

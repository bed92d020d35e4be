//go:build linux

package networks

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// fakePlugin is a fake Docker network and IPAM plugin that runs on a host.
type fakePlugin struct {
	harness.Env
	host    *lab.Host
	name    string
	process *lab.Process
	output  *os.File
	seen    int // number of calls that expect has already checked
}

func startPlugin(env harness.Env, h *lab.Host, name string) *fakePlugin {
	env.T.Helper()
	p := &fakePlugin{Env: env, host: h, name: name}
	p.start()
	env.T.Cleanup(func() {
		_ = p.process.Kill()
		_ = h.Run(context.Background(), "rm", "-f", p.socket())
	})
	return p
}

func (p *fakePlugin) socket() string { return "/run/docker/plugins/" + p.name + ".sock" }

// start starts or restarts the plugin, which keeps no state across restarts.
func (p *fakePlugin) start() {
	p.T.Helper()
	p.Sh(p.host, "rm -f "+p.socket())
	var err error
	if p.output, err = os.CreateTemp(p.T.TempDir(), p.name); err == nil {
		p.process, err = p.host.Start(lab.Command{Args: probe.Args("driver", p.socket()), Stdout: p.output, Stderr: p.output})
	}
	if err != nil {
		p.T.Fatal(err)
	}
	p.seen = 0
	p.WaitFor(testenv.Timeout, "the plugin listens", func(context.Context) error {
		if len(p.lines()) == 0 {
			return errors.New("not yet")
		}
		return nil
	})
}

func (p *fakePlugin) kill() {
	p.T.Helper()
	if err := p.process.Kill(); err != nil {
		p.T.Fatal(err)
	}
}

func (p *fakePlugin) lines() []string {
	p.T.Helper()
	b, err := os.ReadFile(p.output.Name())
	if err != nil {
		p.T.Fatal(err)
	}
	return slices.Collect(strings.Lines(string(b)))
}

// calls returns the calls that the plugin has received since it started.
func (p *fakePlugin) calls() (out []string) {
	p.T.Helper()
	for _, line := range p.lines() {
		if f := strings.Fields(line); !slices.Contains([]string{"listening", "/Plugin.Activate", "GetCapabilities:"}, f[0]) {
			out = append(out, f[0])
		}
	}
	return out
}

// expect checks the calls received since the previous expect.
func (p *fakePlugin) expect(when string, want ...string) {
	p.T.Helper()
	all := p.calls()
	if got := all[p.seen:]; !slices.Equal(got, want) {
		p.T.Errorf("%s: %s received calls %q, want %q", when, p.name, got, want)
	}
	p.seen = len(all)
}

// checkIPAMPlugin checks a network that uses an IPAM plugin: each address is requested once and
// released afterwards.
func checkIPAMPlugin(env harness.Env, h *lab.Host, driver string, flags ...string) {
	env.T.Helper()
	create := slices.Concat([]string{"network", "create", "lent", "-d", driver, "--ipam-driver", "lender"}, flags)
	env.HeddleFails(h, 1, []string{"IPAM driver lender not found"}, create...)
	p := startPlugin(env, h, "lender")
	env.HeddleFails(h, 1, []string{"lender rejected IpamDriver.RequestPool: RequestPool is refused, as was asked"}, slices.Concat(create, []string{"--ipam-opt", "refuse=RequestPool"})...)
	p.expect("a pool is refused", "GetDefaultAddressSpaces:", "RequestPool:")
	if driver == "tester" {
		checkIPAMRollback(env, h, p, create)
	}
	env.Heddle(h, create...)
	web, db := env.Attach(h, "web", "lent"), env.Attach(h, "db", "lent", "--ip", "10.76.0.77")
	if web.IPv4.String() != "10.76.0.10/24" || db.IPv4.String() != "10.76.0.77/24" {
		env.T.Errorf("unexpected addresses: web has %s, db has %s", web.IPv4, db.IPv4)
	}
	env.CheckReachable(h, "web", db)
	p.expect("two workloads", "GetDefaultAddressSpaces:", "RequestPool:", "RequestAddress:10.76.0.254/24", "RequestAddress:10.76.0.10/24", "RequestAddress:10.76.0.77/24")
	env.HeddleFails(h, 1, []string{"already has an interface"}, "attach", "job", "--network", "lent", "--netns", "/run/netns/web", "--ifname", web.Interface)
	p.expect("an attach fails", "RequestAddress:10.76.0.11/24", "ReleaseAddress:10.76.0.11")

	p.kill()
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		env.T.Fatal(err)
	}
	env.CheckReachable(h, "web", db)
	env.HeddleFails(h, 1, []string{"lender did not respond"}, "attach", "job", "--network", "lent")
	env.Heddle(h, "detach", "db")
	p.start()
	if job := env.Attach(h, "job", "lent"); job.IPv4.String() != "10.76.0.11/24" {
		env.T.Errorf("job got %s from a restarted plugin that forgot that 10.76.0.10 is in use", job.IPv4)
	}
	env.Heddle(h, "detach", "job")
	env.Heddle(h, "detach", "web")
	got, want := p.calls(), []string{
		"ReleaseAddress:10.76.0.10", "ReleaseAddress:10.76.0.11", "ReleaseAddress:10.76.0.77", "RequestAddress:10.76.0.10/24", "RequestAddress:10.76.0.11/24",
	}
	if slices.Sort(got); !slices.Equal(got, want) { // db's address may be released at any point
		env.T.Errorf("after a restart, the IPAM plugin received calls %q, want %q", got, want)
	}
	p.kill()
	env.HeddleFails(h, 1, []string{"lender did not respond"}, "network", "rm", "lent")
	p.start()
	env.Heddle(h, "network", "rm", "lent")
	p.expect("the network is removed", "ReleaseAddress:10.76.0.254", "ReleasePool:")
	p.kill()
	env.Sh(h, "rm "+p.socket())
}

// checkIPAMRollback checks that pools and addresses are released when the network plugin rejects a
// request.
func checkIPAMRollback(env harness.Env, h *lab.Host, p *fakePlugin, create []string) {
	env.T.Helper()
	pool := []string{"GetDefaultAddressSpaces:", "RequestPool:", "RequestAddress:10.76.0.254/24"}
	back := []string{"ReleaseAddress:10.76.0.254", "ReleasePool:"}
	env.HeddleFails(h, 1, []string{"rejected NetworkDriver.CreateNetwork"}, slices.Concat(create, []string{"-o", "refuse=CreateNetwork"})...)
	p.expect("CreateNetwork fails", slices.Concat(pool, back)...)
	env.Heddle(h, slices.Concat(create, []string{"-o", "refuse=Join"})...)
	env.HeddleFails(h, 1, []string{"rejected NetworkDriver.Join"}, "attach", "web", "--network", "lent")
	env.Heddle(h, "network", "rm", "lent")
	p.expect("Join fails", slices.Concat(pool, []string{"RequestAddress:10.76.0.10/24", "ReleaseAddress:10.76.0.10"}, back)...)
}

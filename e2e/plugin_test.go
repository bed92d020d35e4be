//go:build linux

package e2e

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// fakePlugin is a fake Docker network and IPAM plugin that runs on a host.
type fakePlugin struct {
	testEnv
	host    *lab.Host
	name    string
	process *lab.Process
	output  *os.File
	seen    int // number of calls that expect has already checked
}

func (env testEnv) startPlugin(h *lab.Host, name string) *fakePlugin {
	env.t.Helper()
	p := &fakePlugin{testEnv: env, host: h, name: name}
	p.start()
	env.t.Cleanup(func() {
		_ = p.process.Kill()
		_ = h.Run(context.Background(), "rm", "-f", p.socket())
	})
	return p
}

func (p *fakePlugin) socket() string { return "/run/docker/plugins/" + p.name + ".sock" }

// start starts or restarts the plugin, which keeps no state across restarts.
func (p *fakePlugin) start() {
	p.t.Helper()
	p.sh(p.host, "rm -f "+p.socket())
	var err error
	if p.output, err = os.CreateTemp(p.t.TempDir(), p.name); err == nil {
		p.process, err = p.host.Start(lab.Command{Args: probe.Args("driver", p.socket()), Stdout: p.output, Stderr: p.output})
	}
	if err != nil {
		p.t.Fatal(err)
	}
	p.seen = 0
	p.waitFor(testenv.Timeout, "the plugin listens", func(context.Context) error {
		if len(p.lines()) == 0 {
			return errors.New("not yet")
		}
		return nil
	})
}

func (p *fakePlugin) kill() {
	p.t.Helper()
	if err := p.process.Kill(); err != nil {
		p.t.Fatal(err)
	}
}

func (p *fakePlugin) lines() []string {
	p.t.Helper()
	b, err := os.ReadFile(p.output.Name())
	if err != nil {
		p.t.Fatal(err)
	}
	return slices.Collect(strings.Lines(string(b)))
}

// calls returns the calls that the plugin has received since it started.
func (p *fakePlugin) calls() (out []string) {
	p.t.Helper()
	for _, line := range p.lines() {
		if f := strings.Fields(line); !slices.Contains([]string{"listening", "/Plugin.Activate", "GetCapabilities:"}, f[0]) {
			out = append(out, f[0])
		}
	}
	return out
}

// expect checks the calls received since the previous expect.
func (p *fakePlugin) expect(when string, want ...string) {
	p.t.Helper()
	all := p.calls()
	if got := all[p.seen:]; !slices.Equal(got, want) {
		p.t.Errorf("%s: %s received calls %q, want %q", when, p.name, got, want)
	}
	p.seen = len(all)
}

// checkIPAMPlugin checks a network that uses an IPAM plugin: each address is requested once and
// released afterwards.
func (env testEnv) checkIPAMPlugin(h *lab.Host, driver string, flags ...string) {
	env.t.Helper()
	create := slices.Concat([]string{"network", "create", "lent", "-d", driver, "--ipam-driver", "lender"}, flags)
	env.heddleFails(h, 1, []string{"IPAM driver lender not found"}, create...)
	p := env.startPlugin(h, "lender")
	env.heddleFails(h, 1, []string{"lender rejected IpamDriver.RequestPool: RequestPool is refused, as was asked"}, slices.Concat(create, []string{"--ipam-opt", "refuse=RequestPool"})...)
	p.expect("a pool is refused", "GetDefaultAddressSpaces:", "RequestPool:")
	if driver == "tester" {
		env.checkIPAMRollback(h, p, create)
	}
	env.heddle(h, create...)
	web, db := env.attach(h, "web", "lent"), env.attach(h, "db", "lent", "--ip", "10.76.0.77")
	if web.IPv4.String() != "10.76.0.10/24" || db.IPv4.String() != "10.76.0.77/24" {
		env.t.Errorf("unexpected addresses: web has %s, db has %s", web.IPv4, db.IPv4)
	}
	env.checkReachable(h, "web", db)
	p.expect("two workloads", "GetDefaultAddressSpaces:", "RequestPool:", "RequestAddress:10.76.0.254/24", "RequestAddress:10.76.0.10/24", "RequestAddress:10.76.0.77/24")
	env.heddleFails(h, 1, []string{"already has an interface"}, "attach", "job", "--network", "lent", "--netns", "/run/netns/web", "--ifname", web.Interface)
	p.expect("an attach fails", "RequestAddress:10.76.0.11/24", "ReleaseAddress:10.76.0.11")

	p.kill()
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		env.t.Fatal(err)
	}
	env.checkReachable(h, "web", db)
	env.heddleFails(h, 1, []string{"lender did not respond"}, "attach", "job", "--network", "lent")
	env.heddle(h, "detach", "db")
	p.start()
	if job := env.attach(h, "job", "lent"); job.IPv4.String() != "10.76.0.11/24" {
		env.t.Errorf("job got %s from a restarted plugin that forgot that 10.76.0.10 is in use", job.IPv4)
	}
	env.heddle(h, "detach", "job")
	env.heddle(h, "detach", "web")
	got, want := p.calls(), []string{
		"ReleaseAddress:10.76.0.10", "ReleaseAddress:10.76.0.11", "ReleaseAddress:10.76.0.77", "RequestAddress:10.76.0.10/24", "RequestAddress:10.76.0.11/24",
	}
	if slices.Sort(got); !slices.Equal(got, want) { // db's address may be released at any point
		env.t.Errorf("after a restart, the IPAM plugin received calls %q, want %q", got, want)
	}
	p.kill()
	env.heddleFails(h, 1, []string{"lender did not respond"}, "network", "rm", "lent")
	p.start()
	env.heddle(h, "network", "rm", "lent")
	p.expect("the network is removed", "ReleaseAddress:10.76.0.254", "ReleasePool:")
	p.kill()
	env.sh(h, "rm "+p.socket())
}

// checkIPAMRollback checks that pools and addresses are released when the network plugin rejects a
// request.
func (env testEnv) checkIPAMRollback(h *lab.Host, p *fakePlugin, create []string) {
	env.t.Helper()
	pool := []string{"GetDefaultAddressSpaces:", "RequestPool:", "RequestAddress:10.76.0.254/24"}
	back := []string{"ReleaseAddress:10.76.0.254", "ReleasePool:"}
	env.heddleFails(h, 1, []string{"rejected NetworkDriver.CreateNetwork"}, slices.Concat(create, []string{"-o", "refuse=CreateNetwork"})...)
	p.expect("CreateNetwork fails", slices.Concat(pool, back)...)
	env.heddle(h, slices.Concat(create, []string{"-o", "refuse=Join"})...)
	env.heddleFails(h, 1, []string{"rejected NetworkDriver.Join"}, "attach", "web", "--network", "lent")
	env.heddle(h, "network", "rm", "lent")
	p.expect("Join fails", slices.Concat(pool, []string{"RequestAddress:10.76.0.10/24", "ReleaseAddress:10.76.0.10"}, back)...)
}

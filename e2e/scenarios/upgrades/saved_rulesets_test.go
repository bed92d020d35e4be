//go:build linux

package upgrades

import (
	"net/netip"
	"path/filepath"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/e2e/released"
)

// After an upgrade, nft can load what it lists in every namespace. Neither that nor a rollback loses a datagram.
func TestUpgradedRulesetsLoad(t *testing.T) {
	harness.Parallel(t)
	harness.NeedRoot(t)
	old := harness.BuildCommit(t, released.Level12)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{Bin: filepath.Dir(old)}})
	m, h := env.Host(1), env.Host(2)

	env.Heddle(m, "network", "create", "net")
	vip := env.CreateVIPService(m, "net", "--publish", "80:8080/udp")[0]
	far, _ := env.StartBackend(m, "far", "net")
	env.StartBackend(h, "near", "net")
	env.Attach(h, "client", "net")
	env.Enforce(m, "net", "[[allow]]\nfrom = [\"*\", \"host\"]\nto = [\"*\", \"host\"]\n", env.Hosts()...)

	targets := []netip.Addr{vip, m.Addr(), h.Addr()}
	for _, to := range targets {
		for _, backend := range []string{"near", "far"} {
			env.AwaitReplyFrom(h, "client", "udp", netip.AddrPortFrom(to, 80), backend)
		}
	}
	var flows []func(time.Duration) probe.GreetResult
	for _, to := range targets {
		flows = append(flows, env.StartGreeting(h, "client", to, "-proto", "udp", "-every", "5ms", "-timeout", "10s"))
	}
	stopPing := env.StartPing(h, "client", far.IPv4.Addr())

	switchTo := func(install func()) {
		env.StopDaemons(h)
		install()
		env.StartDaemons(h)
		env.Heddle(h, "attach", "client", "--network", "net") // returns once the node has applied its plan
	}
	const loads = `for ns in /proc/1/ns/net /run/netns/*; do
		nsenter --net=$ns sh -ec '(echo flush ruleset; nft list ruleset) >/run/saved; nft --check -f /run/saved; rm /run/saved' || exit; done`
	switchTo(func() { env.InstallThisBuild(h) })
	env.AwaitShell(h, loads)
	switchTo(func() { h.Install(old) })
	switchTo(func() { env.InstallThisBuild(h) })
	env.AwaitShell(h, loads)

	stopPing()
	for i, stop := range flows {
		if got := stop(0); len(got.Errors) > 0 || len(got.By) == 0 {
			t.Errorf("requests to %s: %+v", targets[i], got)
		}
	}
}

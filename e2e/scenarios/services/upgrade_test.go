//go:build linux

package services

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// After an upgrade, nft can load what it lists in every namespace. Neither that nor a rollback loses a datagram.
//
//heddle:tier release
func TestUpgradedRulesetsLoad(t *testing.T) {
	harness.Parallel(t)
	harness.NeedRoot(t)
	old := harness.Release(t)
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

// Connections to published ports survive, with the client's address, while each kind of node changes its version.
//
//heddle:tier release
func TestClientAddressDuringUpgrade(t *testing.T) {
	harness.Parallel(t)
	release := harness.Release(t)
	env := harness.StartIngressCluster(t, filepath.Dir(release))
	m, home, forwarder := env.Host(1), env.Host(2), env.Host(3)
	env.Heddle(m, "network", "create", "net", "--ipv6")
	env.Heddle(m, "service", "create", "shop", "--network", "net", "--publish", "8080:80", "--publish", "8080:80/udp")
	env.StartEchoBackend(home, "web", "--network", "net", "--service", "shop")
	paths := env.ClientConns(8080, env.Nodes()...)
	env.AwaitSourceIP(true, paths...)
	checkAlive := env.Establish(paths...)

	downgrade := func(h *lab.Host) { h.Install(release) }
	for i, step := range []struct {
		host    *lab.Host
		install func(*lab.Host)
	}{
		{home, env.InstallThisBuild},
		{forwarder, env.InstallThisBuild},
		{home, downgrade},
		{m, env.InstallThisBuild},
		{home, env.InstallThisBuild},
	} {
		env.StopDaemons(step.host)
		step.install(step.host)
		env.StartDaemons(step.host)
		env.AwaitBackendState(step.host, "shop", home.Name(), "web", "used", "")
		env.AwaitSourceIP(true, paths...)
		checkAlive(fmt.Sprintf("after step %d, on %s", i+1, step.host.Name()))
	}
}

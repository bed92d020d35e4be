//go:build linux

package diagnostics

import (
	"fmt"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Failing connections are noticed without eBPF, in a macvlan network, in a user namespace, and on a node
// that has run the latest release in between.
//
//heddle:tier release
func TestFailingConnectionsOfOtherKinds(t *testing.T) {
	harness.Parallel(t)
	release := harness.Release(t)
	var f failingSite
	f.site, f.apps = startSite(t, 4)
	f.plain, f.data = f.Host(2), f.Host(3)
	withoutBPF, downgraded := f.Host(4), f.Host(5)
	f.Sh(withoutBPF, "umount --lazy /sys/fs/bpf")
	defer startPrometheus(f.Env, f.outside, f.nodes()...)()
	f.awaitPrometheus()

	afterDowngrade, db := f.pair("downgrade", downgraded)
	wave := []incident{
		f.killedServer("after a downgrade", afterDowngrade, db),
		f.withoutBPF(withoutBPF), f.wrongPortWithoutBPF(withoutBPF), f.inMacvlan(), f.inUserNamespace(),
	}
	f.awaitLearned(downgraded)
	downgraded.Install(release)
	f.restartDaemon(downgraded)
	f.AwaitRecovered(downgraded)
	f.awaitMore(afterDowngrade, "db:5432", 5)
	f.awaitWorking(afterDowngrade, "db:5432")
	f.InstallThisBuild(downgraded)
	f.restartDaemon(downgraded)
	f.awaitMore(afterDowngrade, "db:5432", 5) // until Prometheus has the new daemon's count

	for _, h := range []*lab.Host{f.plain, withoutBPF, downgraded} {
		f.awaitLearned(h)
	}
	f.dashboard = openServiceMap(f.Env, f.manager)
	if f.overlap(wave...); !t.Failed() {
		f.awaitSilence(wave...)
	}

	// Their segment is the underlay, so the final check of isolation would find the other networks' VXLAN packets.
	f.detach(f.site, app{f.plain, "lan", "web"})
	f.detach(f.site, app{f.plain, "lan", "db"})
	f.Heddle(f.plain, "network", "rm", "lan") // a node-local network outlives the cluster, and gets a new identity
}

func (f failingSite) killedServer(name string, web, db app) incident {
	return outage(name, web, "db:5432", "listen",
		func(site) { f.kill(db) },
		func(s site, _ []string) { f.start(s, db, serves()...) })
}

func (f failingSite) withoutBPF(h *lab.Host) incident {
	web, db := f.pair("nobpf", h)
	return f.killedServer("without eBPF", web, db)
}

// wrongPortWithoutBPF has nftables refuse the connections, in place of the socket balancer.
func (f failingSite) wrongPortWithoutBPF(h *lab.Host) incident {
	proxy, backend := app{h, "nft", "proxy"}, app{f.data, "nft", "backend"}
	f.Heddle(f.manager, "network", "create", "nft")
	f.Heddle(f.manager, "service", "create", "web", "--network", "nft", "--port", "5432")
	f.attach(f.site, backend, serves(), "--service", "web")
	f.attach(f.site, proxy, proxy.calls("web:5432"))
	return incident{
		name: "a wrong port without eBPF", on: []*lab.Host{h}, severity: "outage", code: "connections-failing",
		says: effect(proxy, "web:8080", "service.*5432"),
		inject: func(s site) {
			f.kill(proxy)
			f.start(s, proxy, proxy.calls("web:8080")...)
		},
		repair: func(s site, _ []string) {
			s.checkFailing(proxy, "web:8080")
			f.kill(proxy)
			f.start(s, proxy, proxy.calls("web:5432")...)
		},
	}
}

func (f failingSite) inMacvlan() incident {
	web, db := app{f.plain, "lan", "web"}, app{f.plain, "lan", "db"}
	f.CreateMacvlan(f.plain, "lan")
	f.attach(f.site, db, serves())
	f.attach(f.site, web, web.calls("db:5432"))
	return f.killedServer("in a macvlan network", web, db)
}

func (f failingSite) inUserNamespace() incident {
	model, db := f.pair("userns", f.plain)
	web := app{f.plain, "userns", "rootless"}
	owner, err := f.plain.Start(lab.Command{Args: []string{"unshare", "--user", "--net", "sleep", "3000"}})
	f.Must(err)
	f.T.Cleanup(func() { _ = owner.Kill() })
	f.AwaitShell(f.plain, fmt.Sprintf(`test "$(cat /proc/%d/comm)" = sleep`, owner.PID()))
	f.Sh(f.plain, fmt.Sprintf("ip netns attach %s %d && ip -n %[1]s link set lo up && cp -rL /etc/netns/%[3]s /etc/netns/%[1]s",
		web.name(), owner.PID(), model.name()))

	f.kill(model) // it has only lent its resolv.conf
	f.Sh(f.plain, "rm -f "+callsDir+model.name())
	f.attach(f.site, web, web.calls("db:5432"), "--netns", web.name())
	return f.killedServer("in a user namespace", web, db)
}

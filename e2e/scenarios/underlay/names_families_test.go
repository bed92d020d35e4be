//go:build linux

package underlay

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// homeName is the DNS name of a manager at home.
const homeName = "home.test"

// mustSetUp fails the test if a change to the lab has failed.
func mustSetUp(env harness.Env, errs ...error) {
	env.T.Helper()
	if err := errors.Join(errs...); err != nil {
		env.T.Fatal(err)
	}
}

// moveHome puts a host behind a router with port forwards, whose address homeName resolves to.
func moveHome(env harness.Env, h, router *lab.Host) {
	env.T.Helper()
	env.MoveBehindNAT(lab.HomeNAT, router, h)
	mustSetUp(env, env.Forward(h), env.SetName(homeName, router.Addr()))
}

// A node keeps the DNS name that it advertises, and shows it wherever a user needs its address.
func TestAdvertisedName(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	m, w, router := env.Host(1), env.Host(2), env.Host(3)
	moveHome(env, m, router)
	mustSetUp(env, env.SetName("w.test", w.Addr()), env.SetName("loop.test", netip.MustParseAddr("127.0.1.1")))

	env.HeddleFails(m, 1, []string{"typo.test", "not a DNS name that resolves"}, "init", "--advertise-addr", "typo.test")
	env.HeddleFails(m, 1, []string{"resolves only to", "127.0.1.1"}, "init", "--advertise-addr", "loop.test")
	if out := env.Heddle(m, "init", "--advertise-addr", homeName); !strings.Contains(out, "heddle join home.test --token") {
		t.Errorf("init printed %q", out)
	}
	env.Heddle(w, "join", homeName, "--advertise-addr", "w.test", "--token", env.Heddle(m, "token", "create", "worker", "-q"))
	env.WaitForOutput(w, []string{"node", "ls"}, "home.test:5377", "w.test:5377")

	env.RestartDaemon(m)
	env.WaitForOutput(m, []string{"token", "create", "worker"}, "heddle join home.test --token")
	env.Heddle(m, "init", "--if-not-exists", "--advertise-addr", homeName)
	env.HeddleFails(m, 1, []string{homeName, "w.test"}, "init", "--if-not-exists", "--advertise-addr", "w.test")

	env.Heddle(m, "network", "create", "blue", "--encrypted")
	if out := env.Heddle(m, "device", "add", "phone", "--network", "blue"); !strings.Contains(out, "Endpoint = home.test:") {
		t.Errorf("device add printed %q", out)
	}
	env.Heddle(m, "device", "rm", "phone")

	// An interface wins over a DNS name, and a node that advertises one forgets its name.
	mustSetUp(env, env.SetName("eth0", router.Addr()))
	env.Heddle(w, "node", "update", "n2", "--advertise-addr", "eth0")
	env.WaitForOutput(m, []string{"node", "ls"}, w.Addr().String()+":5377")
	if out := env.Heddle(w, "node", "update", "n2", "--advertise-addr", "w.test", "--nodes", homeName); out != "n2 now advertises w.test:5377" {
		t.Errorf("node update printed %q", out)
	}
	env.HeddleFails(w, 1, []string{"failed to resolve", "typo.test"}, "node", "update", "n2", "--nodes", "typo.test")
}

// serveOnEach attaches a web server named on-HOST to a network on each host.
func serveOnEach(env harness.Env, network string, hosts ...*lab.Host) {
	env.T.Helper()
	for _, h := range hosts {
		env.Attach(h, "on-"+h.Name(), network)
		env.ServeIn(h, "on-"+h.Name())
	}
}

// waitForServers waits until the workloads of serveOnEach reach each other by name.
func waitForServers(env harness.Env, hosts ...*lab.Host) {
	env.T.Helper()
	for _, from := range hosts {
		for _, to := range hosts {
			client, server := "on-"+from.Name(), "on-"+to.Name()
			env.WaitFor(harness.SlowTimeout, client+" reaches "+server, func(context.Context) error {
				out, err := env.HTTPGet(from, client, server)
				if err == nil && !strings.HasPrefix(out, "from "+server+", ") {
					err = fmt.Errorf("got %q", out)
				}
				return err
			})
		}
	}
}

// A manager's public address changes. Its worker finds it again through a DNS name, however it has
// learned that name, and does not trust another cluster that the name points to in the meantime.
func TestNameIsResolvedAgain(t *testing.T) {
	harness.Parallel(t)
	for _, learned := range []string{"advertised", "joined", "nodes"} {
		t.Run(learned, func(t *testing.T) {
			harness.Parallel(t)
			env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1, Spare: 3})
			m, w, stranger := env.Host(1), env.Host(2), env.Host(3)
			homeRouter, officeRouter := env.Host(4), env.Host(5)
			moveHome(env, m, homeRouter)
			env.MoveBehindNAT(lab.HomeNAT, officeRouter, w) // so that the manager cannot find the worker

			advertised, joined := homeRouter.Addr().String(), homeRouter.Addr().String()
			switch learned {
			case "advertised":
				advertised = homeName
			case "joined":
				joined = homeName
			}
			env.Heddle(m, "init", "--advertise-addr", advertised)
			env.Heddle(w, "join", joined, "--token", env.Heddle(m, "token", "create", "worker", "-q"))
			if learned == "nodes" {
				env.Heddle(w, "node", "update", "n2", "--nodes", homeName)
				env.RestartDaemon(w)
			}
			env.Heddle(m, "network", "create", "blue", "--encrypted")
			serveOnEach(env, "blue", m)
			waitForGossip(env, m, w)

			env.Heddle(stranger, "init")
			mustSetUp(env, env.SetName(homeName, stranger.Addr()), env.SetPublicAddr(m, netip.MustParseAddr("192.168.77.140")))
			env.HeddleFails(w, 1, []string{stranger.Addr().String()}, "node", "update", "n2", "--nodes", homeName)
			if nodes := env.Heddle(stranger, "node", "ls", "--format", "{{.Name}}"); nodes != "n3" {
				t.Errorf("the other cluster has the nodes %q", nodes)
			}

			if learned == "advertised" { // the first name server is silent for longer than any lookup lasts
				env.MarkModified(w)
				env.Sh(w, `nft 'table ip silent { chain in { type filter hook input priority 0; ip daddr 127.0.0.9 drop; }; }'
					rest=$(cat /etc/resolv.conf); printf 'nameserver 127.0.0.9\n%s\noptions timeout:30\n' "$rest" >/etc/resolv.conf`)
				mustSetUp(env, w.StopDaemon(), w.StartDaemon()) // Go caches the file for a few seconds
			}
			mustSetUp(env, env.SetName(homeName, homeRouter.Addr()))
			env.WaitForOutput(w, []string{"network", "create", "green", "--if-not-exists"}) // needs the manager
			serveOnEach(env, "blue", w)
			waitForServers(env, m, w)
		})
	}
}

// Workers with only IPv4 and only IPv6 join a dual-stack manager by one name, and use each other's
// workloads.
func TestWorkersWithoutACommonFamily(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 2})
	m, only4, only6 := env.Host(1), env.Host(2), env.Host(3)
	env.MarkModified(m)
	env.MarkModified(only6)
	mustSetUp(env, env.SetFamilies(m, lab.DualStack), env.SetFamilies(only6, lab.IPv6Only),
		env.SetName(homeName, m.Addr(), m.Addr6()))
	env.Heddle(m, "init")

	env.HeddleFails(only6, 1, []string{"no global IPv4 address", "worker token"},
		"join", homeName, "--token", env.Heddle(m, "token", "create", "manager", "-q"))
	token := env.Heddle(m, "token", "create", "worker", "-q")
	env.Heddle(only4, "join", homeName, "--token", token)
	warnings := env.HeddleStderr(only6, "join", homeName, "--token", token)
	if !strings.Contains(warnings, "no global IPv4 address") || strings.Contains(warnings, "no response") {
		t.Errorf("join warned %q", warnings)
	}
	env.WaitForOutput(m, []string{"node", "ls"}, "["+only6.Addr6().String()+"]:5377")

	env.Heddle(m, "network", "create", "plain")
	env.HeddleFails(only6, 1, []string{"address family", "--encrypted"}, "attach", "a", "--network", "plain")
	env.HeddleFails(m, 1, []string{"address family"}, "node", "promote", "n3")

	env.Heddle(m, "network", "create", "blue", "--encrypted")
	serveOnEach(env, "blue", m, only4, only6)
	waitForServers(env, m, only4, only6)

	// Each end of the direct path also sends to IPv4 addresses.
	env.WaitForPath(m, only6, "direct")
	env.WaitForPath(only6, m, "direct")
	env.AwaitFinding(only6, "port 5379/udp", "ok", "n1, n2")
	env.AwaitFinding(only4, "peers", "warning", "between n2 and n3: relayed through n1")

	env.RestartDaemon(only6)
	waitForGossip(env, m, only4, only6)
	waitForServers(env, m, only4, only6)
}

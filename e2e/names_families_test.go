//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// homeName is the DNS name of a manager at home.
const homeName = "home.test"

// mustSetUp fails the test if a change to the lab has failed.
func (env testEnv) mustSetUp(errs ...error) {
	env.t.Helper()
	if err := errors.Join(errs...); err != nil {
		env.t.Fatal(err)
	}
}

// moveHome puts a host behind a router with port forwards, whose address homeName resolves to.
func (env testEnv) moveHome(h, router *lab.Host) {
	env.t.Helper()
	env.moveBehindNAT(lab.HomeNAT, router, h)
	env.mustSetUp(env.Forward(h), env.SetName(homeName, router.Addr()))
}

// A node keeps the DNS name that it advertises, and shows it wherever a user needs its address.
func TestAdvertisedName(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	m, w, router := env.Host(1), env.Host(2), env.Host(3)
	env.moveHome(m, router)
	env.mustSetUp(env.SetName("w.test", w.Addr()), env.SetName("loop.test", netip.MustParseAddr("127.0.1.1")))

	env.heddleFails(m, 1, []string{"typo.test", "not a DNS name that resolves"}, "init", "--advertise-addr", "typo.test")
	env.heddleFails(m, 1, []string{"resolves only to", "127.0.1.1"}, "init", "--advertise-addr", "loop.test")
	if out := env.heddle(m, "init", "--advertise-addr", homeName); !strings.Contains(out, "heddle join home.test --token") {
		t.Errorf("init printed %q", out)
	}
	env.heddle(w, "join", homeName, "--advertise-addr", "w.test", "--token", env.heddle(m, "token", "create", "worker", "-q"))
	env.waitForOutput(w, []string{"node", "ls"}, "home.test:5377", "w.test:5377")

	env.restartDaemon(m)
	env.waitForOutput(m, []string{"token", "create", "worker"}, "heddle join home.test --token")
	env.heddle(m, "init", "--if-not-exists", "--advertise-addr", homeName)
	env.heddleFails(m, 1, []string{homeName, "w.test"}, "init", "--if-not-exists", "--advertise-addr", "w.test")

	env.heddle(m, "network", "create", "blue", "--encrypted")
	if out := env.heddle(m, "device", "add", "phone", "--network", "blue"); !strings.Contains(out, "Endpoint = home.test:") {
		t.Errorf("device add printed %q", out)
	}
	env.heddle(m, "device", "rm", "phone")

	// An interface wins over a DNS name, and a node that advertises one forgets its name.
	env.mustSetUp(env.SetName("eth0", router.Addr()))
	env.heddle(w, "node", "update", "n2", "--advertise-addr", "eth0")
	env.waitForOutput(m, []string{"node", "ls"}, w.Addr().String()+":5377")
	if out := env.heddle(w, "node", "update", "n2", "--advertise-addr", "w.test", "--nodes", homeName); out != "n2 now advertises w.test:5377" {
		t.Errorf("node update printed %q", out)
	}
	env.heddleFails(w, 1, []string{"failed to resolve", "typo.test"}, "node", "update", "n2", "--nodes", "typo.test")
}

// serveOnEach attaches a web server named on-HOST to a network on each host.
func (env testEnv) serveOnEach(network string, hosts ...*lab.Host) {
	env.t.Helper()
	for _, h := range hosts {
		env.attach(h, "on-"+h.Name(), network)
		env.serveIn(h, "on-"+h.Name())
	}
}

// waitForServers waits until the workloads of serveOnEach reach each other by name.
func (env testEnv) waitForServers(hosts ...*lab.Host) {
	env.t.Helper()
	for _, from := range hosts {
		for _, to := range hosts {
			client, server := "on-"+from.Name(), "on-"+to.Name()
			env.waitFor(slowTimeout, client+" reaches "+server, func(context.Context) error {
				out, err := env.httpGet(from, client, server)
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
	t.Parallel()
	for _, learned := range []string{"advertised", "joined", "nodes"} {
		t.Run(learned, func(t *testing.T) {
			t.Parallel()
			env := startHosts(t, cluster.Config{Managers: 1, Workers: 1, Spare: 3})
			m, w, stranger := env.Host(1), env.Host(2), env.Host(3)
			homeRouter, officeRouter := env.Host(4), env.Host(5)
			env.moveHome(m, homeRouter)
			env.moveBehindNAT(lab.HomeNAT, officeRouter, w) // so that the manager cannot find the worker

			advertised, joined := homeRouter.Addr().String(), homeRouter.Addr().String()
			switch learned {
			case "advertised":
				advertised = homeName
			case "joined":
				joined = homeName
			}
			env.heddle(m, "init", "--advertise-addr", advertised)
			env.heddle(w, "join", joined, "--token", env.heddle(m, "token", "create", "worker", "-q"))
			if learned == "nodes" {
				env.heddle(w, "node", "update", "n2", "--nodes", homeName)
				env.restartDaemon(w)
			}
			env.heddle(m, "network", "create", "blue", "--encrypted")
			env.serveOnEach("blue", m)
			env.waitForGossip(m, w)

			env.heddle(stranger, "init")
			env.mustSetUp(env.SetName(homeName, stranger.Addr()), env.SetPublicAddr(m, netip.MustParseAddr("192.168.77.140")))
			env.heddleFails(w, 1, []string{stranger.Addr().String()}, "node", "update", "n2", "--nodes", homeName)
			if nodes := env.heddle(stranger, "node", "ls", "--format", "{{.Name}}"); nodes != "n3" {
				t.Errorf("the other cluster has the nodes %q", nodes)
			}

			if learned == "advertised" { // the first name server is silent for longer than any lookup lasts
				env.markModified(w)
				env.sh(w, `nft 'table ip silent { chain in { type filter hook input priority 0; ip daddr 127.0.0.9 drop; }; }'
					rest=$(cat /etc/resolv.conf); printf 'nameserver 127.0.0.9\n%s\noptions timeout:30\n' "$rest" >/etc/resolv.conf`)
				env.mustSetUp(w.StopDaemon(), w.StartDaemon()) // Go caches the file for a few seconds
			}
			env.mustSetUp(env.SetName(homeName, homeRouter.Addr()))
			env.waitForOutput(w, []string{"network", "create", "green", "--if-not-exists"}) // needs the manager
			env.serveOnEach("blue", w)
			env.waitForServers(m, w)
		})
	}
}

// Workers with only IPv4 and only IPv6 join a dual-stack manager by one name, and use each other's
// workloads.
func TestWorkersWithoutACommonFamily(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 1, Workers: 2})
	m, only4, only6 := env.Host(1), env.Host(2), env.Host(3)
	env.markModified(m)
	env.markModified(only6)
	env.mustSetUp(env.SetFamilies(m, lab.DualStack), env.SetFamilies(only6, lab.IPv6Only),
		env.SetName(homeName, m.Addr(), m.Addr6()))
	env.heddle(m, "init")

	env.heddleFails(only6, 1, []string{"no global IPv4 address", "worker token"},
		"join", homeName, "--token", env.heddle(m, "token", "create", "manager", "-q"))
	token := env.heddle(m, "token", "create", "worker", "-q")
	env.heddle(only4, "join", homeName, "--token", token)
	warnings := env.heddleStderr(only6, "join", homeName, "--token", token)
	if !strings.Contains(warnings, "no global IPv4 address") || strings.Contains(warnings, "no response") {
		t.Errorf("join warned %q", warnings)
	}
	env.waitForOutput(m, []string{"node", "ls"}, "["+only6.Addr6().String()+"]:5377")

	env.heddle(m, "network", "create", "plain")
	env.heddleFails(only6, 1, []string{"address family", "--encrypted"}, "attach", "a", "--network", "plain")
	env.heddleFails(m, 1, []string{"address family"}, "node", "promote", "n3")

	env.heddle(m, "network", "create", "blue", "--encrypted")
	env.serveOnEach("blue", m, only4, only6)
	env.waitForServers(m, only4, only6)

	// Each end of the direct path also sends to IPv4 addresses.
	env.waitForPath(m, only6, "direct")
	env.waitForPath(only6, m, "direct")
	env.awaitFinding(only6, "port 5379/udp", "ok", "n1, n2")
	env.awaitFinding(only4, "peers", "warning", "between n2 and n3: relayed through n1")

	env.restartDaemon(only6)
	env.waitForGossip(m, only4, only6)
	env.waitForServers(m, only4, only6)
}

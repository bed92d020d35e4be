//go:build linux

package e2e

import (
	"errors"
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

//go:build linux

package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Two managers share a cloud without hairpin NAT. A worker in another cloud has the same private
// address as one of them.
func TestCloudWithoutHairpinNAT(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 2, Workers: 1, Spare: 2})
	a, b, far := env.Host(1), env.Host(2), env.Host(3)
	env.createCloud(env.Host(4), env.instance(1, 1), env.instance(2, 2))
	env.createCloud(env.Host(5), env.instance(3, 2))
	env.heddle(a, "init", "--advertise-addr", "203.0.113.1")
	env.heddle(b, "join", "10.0.0.1", "--advertise-addr", "203.0.113.2", "--token", env.heddle(a, "token", "create", "manager", "-q"))
	env.waitFor(testenv.Timeout, "both managers vote", func(ctx context.Context) error {
		out, err := env.Do(ctx, a, "node", "ls", "--format", "{{.ManagerStatus}}")
		if err == nil && !strings.Contains(out, "Reachable") {
			err = fmt.Errorf("got %q", out)
		}
		return err
	})
	env.heddle(far, "join", "203.0.113.1", "--advertise-addr", "203.0.113.3", "--token", env.heddle(a, "token", "create", "worker", "-q"))
	env.awaitNodesAt(a, "203.0.113.1", "203.0.113.2", "203.0.113.3")
	env.attachBothKinds(b, a, far)
	env.awaitBothKindsConnected(a, b, far)
	for h, want := range map[*lab.Host]string{
		a: "10.0.0.2:5378 203.0.113.3:5378", b: "10.0.0.1:5378 203.0.113.3:5378", far: "203.0.113.1:5378 203.0.113.2:5378",
	} {
		if got := env.heddle(h, "status", "--format", "{{range .Peers}}{{.Addr}} {{end}}"); got != want {
			t.Errorf("%s reaches its peers at %s, want %s", h.Name(), got, want)
		}
	}
	if f := env.awaitFinding(a, "public addresses", "warning", "n3 (203.0.113.3)"); strings.Contains(f.Found, "n2") {
		t.Errorf("doctor warns about a private path: %s", f.Found)
	}
	env.awaitFinding(a, "port 5378/udp", "ok", "n2")

	done := env.startPing(a, "plain", env.endpoint(b, "plain").IPv4.Addr())
	env.restartDaemon(a)
	env.waitFor(testenv.Timeout, "a write after the restart", func(ctx context.Context) error {
		_, err := env.Do(ctx, b, "node", "update", "n3", "--label-add", "site=far")
		return err
	})
	done()
	env.awaitBothKindsConnected(a, b, far)
}

// WireGuard answers a node at the port from which its router has sent. That is not the forwarded port if
// the router chooses ports at random, or has given it to another host.
func TestForwardedPortWithAnotherSourcePort(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	far, home, router := env.Host(1), env.Host(2), env.Host(3)
	env.moveBehindNAT(lab.SymmetricNAT, router, home)
	env.mustSetUp(env.Forward(home))
	env.heddle(far, "init")
	env.heddle(home, "join", far.Addr().String(), "--advertise-addr", router.Addr().String(),
		"--token", env.heddle(far, "token", "create", "worker", "-q"))
	env.heddle(far, "network", "create", "secret", "--encrypted")
	env.attach(far, "secret", "secret")
	env.attach(home, "secret", "secret")
	awaitPing := func(from, to *lab.Host, when string) {
		at := env.endpoint(to, "secret").IPv4.Addr()
		env.waitFor(testenv.Timeout, fmt.Sprintf("%s reaches %s %s", from.Name(), to.Name(), when),
			func(context.Context) error { return env.ping(from, "secret", at) })
	}
	awaitPing(far, home, "at first")

	env.mustSetUp(router.ForgetMappings())
	awaitPing(home, far, "from a random port")
	awaitPing(far, home, "at that port") // so that home owes no reply

	env.mustSetUp(router.ForgetMappings())
	awaitPing(far, home, "after the router has closed that port")

	// The keepalives must leave a device with the traffic, or a rotation would wait two minutes for it.
	ctx, cancel := context.WithTimeout(t.Context(), 2*slowTimeout)
	defer cancel()
	done := env.startPing(far, "secret", env.endpoint(home, "secret").IPv4.Addr())
	if _, err := env.Do(ctx, far, "key", "rotate"); err != nil {
		t.Errorf("failed to rotate the keys of the peer: %v", err)
	}
	done()
}

//go:build linux

package underlay

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Two managers share a cloud without hairpin NAT. A worker in another cloud has the same private
// address as one of them.
func TestCloudWithoutHairpinNAT(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 2, Workers: 1, Spare: 2})
	a, b, far := env.Host(1), env.Host(2), env.Host(3)
	createCloud(env, env.Host(4), instance(env, 1, 1), instance(env, 2, 2))
	createCloud(env, env.Host(5), instance(env, 3, 2))
	env.Heddle(a, "init", "--advertise-addr", "203.0.113.1")
	env.Heddle(b, "join", "10.0.0.1", "--advertise-addr", "203.0.113.2", "--token", env.Heddle(a, "token", "create", "manager", "-q"))
	env.WaitFor(testenv.Timeout, "both managers vote", func(ctx context.Context) error {
		out, err := env.Do(ctx, a, "node", "ls", "--format", "{{.ManagerStatus}}")
		if err == nil && !strings.Contains(out, "Reachable") {
			err = fmt.Errorf("got %q", out)
		}
		return err
	})
	env.Heddle(far, "join", "203.0.113.1", "--advertise-addr", "203.0.113.3", "--token", env.Heddle(a, "token", "create", "worker", "-q"))
	awaitNodesAt(env, a, "203.0.113.1", "203.0.113.2", "203.0.113.3")
	attachBothKinds(env, b, a, far)
	awaitBothKindsConnected(env, a, b, far)
	for h, want := range map[*lab.Host]string{
		a: "10.0.0.2:5378 203.0.113.3:5378", b: "10.0.0.1:5378 203.0.113.3:5378", far: "203.0.113.1:5378 203.0.113.2:5378",
	} {
		if got := env.Heddle(h, "status", "--format", "{{range .Peers}}{{.Addr}} {{end}}"); got != want {
			t.Errorf("%s reaches its peers at %s, want %s", h.Name(), got, want)
		}
	}
	if f := env.AwaitFinding(a, "public addresses", "warning", "n3 (203.0.113.3)"); strings.Contains(f.Found, "n2") {
		t.Errorf("doctor warns about a private path: %s", f.Found)
	}
	env.AwaitFinding(a, "port 5378/udp", "ok", "n2")

	done := env.StartPing(a, "plain", env.Endpoint(b, "plain").IPv4.Addr())
	env.RestartDaemon(a)
	env.WaitFor(testenv.Timeout, "a write after the restart", func(ctx context.Context) error {
		_, err := env.Do(ctx, b, "node", "update", "n3", "--label-add", "site=far")
		return err
	})
	done()
	awaitBothKindsConnected(env, a, b, far)
}

// WireGuard answers a node at the port from which its router has sent. That is not the forwarded port if
// the router chooses ports at random, or has given it to another host.
func TestForwardedPortWithAnotherSourcePort(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	far, home, router := env.Host(1), env.Host(2), env.Host(3)
	env.MoveBehindNAT(lab.SymmetricNAT, router, home)
	mustSetUp(env, env.Forward(home))
	env.Heddle(far, "init")
	env.Heddle(home, "join", far.Addr().String(), "--advertise-addr", router.Addr().String(),
		"--token", env.Heddle(far, "token", "create", "worker", "-q"))
	env.Heddle(far, "network", "create", "secret", "--encrypted")
	env.Attach(far, "secret", "secret")
	env.Attach(home, "secret", "secret")
	awaitPing := func(from, to *lab.Host, when string) {
		at := env.Endpoint(to, "secret").IPv4.Addr()
		env.WaitFor(testenv.Timeout, fmt.Sprintf("%s reaches %s %s", from.Name(), to.Name(), when),
			func(context.Context) error { return env.Ping(from, "secret", at) })
	}
	awaitPing(far, home, "at first")

	mustSetUp(env, router.ForgetMappings())
	awaitPing(home, far, "from a random port")
	awaitPing(far, home, "at that port") // so that home owes no reply

	mustSetUp(env, router.ForgetMappings())
	awaitPing(far, home, "after the router has closed that port")

	// The keepalives must leave a device with the traffic, or a rotation would wait two minutes for it.
	ctx, cancel := context.WithTimeout(t.Context(), 2*harness.SlowTimeout)
	defer cancel()
	done := env.StartPing(far, "secret", env.Endpoint(home, "secret").IPv4.Addr())
	if _, err := env.Do(ctx, far, "key", "rotate"); err != nil {
		t.Errorf("failed to rotate the keys of the peer: %v", err)
	}
	done()
}

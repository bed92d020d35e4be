//go:build linux

package security

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// webToShop allows the port of the answer probe.
const webToShop = `mode = "enforce"
[[allow]]
from = ["tag:web"]
to = ["tag:shop"]
ports = ["8080/tcp", "8080/udp"]
`

// checkOnlyAllowed waits until one workload gets replies over TCP and UDP from all destinations, and
// then checks that another on the same host gets none.
func checkOnlyAllowed(env harness.Env, h *lab.Host, allowed, denied string, to ...netip.AddrPort) {
	env.T.Helper()
	replies := func(ctx context.Context, from, proto string, at netip.AddrPort) bool {
		out, _ := h.Output(ctx, harness.InNetns(from, probe.Args("greet", "-n", "1", "-timeout", "1s", "-proto", proto, at.String()))...)
		return greetSucceeded(out)
	}
	leaks := make(chan string, 2*len(to))
	for _, at := range to {
		for _, proto := range []string{"tcp", "udp"} {
			env.WaitFor(harness.SlowTimeout, fmt.Sprint(allowed, " reaches ", at, " over ", proto), func(ctx context.Context) error {
				if !replies(ctx, allowed, proto, at) {
					return errors.New("no reply")
				}
				return nil
			})
			go func() {
				leaks <- map[bool]string{true: fmt.Sprint(at, " over ", proto)}[replies(env.T.Context(), denied, proto, at)]
			}()
		}
	}
	for range cap(leaks) {
		if leak := <-leaks; leak != "" {
			env.T.Errorf("%s reaches %s", denied, leak)
		}
	}
}

func greetSucceeded(output string) bool {
	var got probe.GreetResult
	return json.Unmarshal([]byte(output), &got) == nil && len(got.By) > 0
}

func withPort(port uint16, addrs ...netip.Addr) (all []netip.AddrPort) {
	for _, a := range addrs {
		all = append(all, netip.AddrPortFrom(a, port))
	}
	return all
}

// TestPolicyEnforcement covers what needs the whole daemon. The tests in datapath/kernel cover the
// rules themselves.
//
//heddle:tier core
func TestPolicyEnforcement(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := env.Host(1), env.Host(2)
	// shop creates a network with a policy, a backend on the given host, and two clients on a.
	shop := func(env harness.Env, at *lab.Host, flags ...string) (network string, backend cluster.Endpoint) {
		network = env.CreateNetwork(a, append(flags, "--ipv6")...)
		env.Attach(a, "web", network, "--tag", "web")
		env.Attach(a, "other", network)
		backendFlags := []string{"--tag", "shop"}
		if at != a { // bridge networks have no services
			backendFlags = append(backendFlags, "--service", "shop")
		}
		backend = env.Attach(at, "shop1", network, backendFlags...)
		env.StartInWorkload(at, "shop1", probe.Args("answer", "-name", "shop1")...)
		env.Enforce(a, network, webToShop, a, at)
		return network, backend
	}
	subtest := func(name string, test func(env harness.Env)) {
		t.Run(name, func(t *testing.T) { test(harness.NewEnv(t, env.Cluster)) })
	}

	subtest("bridge", func(env harness.Env) {
		_, backend := shop(env, a, "--driver", "bridge")
		checkOnlyAllowed(env, a, "web", "other", withPort(8080, harness.EndpointAddrs(backend)...)...)
	})
	subtest("encrypted", func(env harness.Env) {
		_, backend := shop(env, b, "--encrypted", "--internal")
		checkOnlyAllowed(env, a, "web", "other", withPort(8080, harness.EndpointAddrs(backend)...)...)
	})
	subtest("overlay", func(env harness.Env) {
		network, backend := shop(env, b)
		vips := env.CreateVIPService(a, network)
		all := slices.Concat(withPort(8080, harness.EndpointAddrs(backend)...), withPort(80, vips...))
		checkOnlyAllowed(env, a, "web", "other", all...)

		env.CheckResolves(a, "other", "shop1", backend)
		env.AttachWithCheck(b, "checked", network, map[string]any{"kind": "tcp", "port": 8080})
		env.StartInWorkload(b, "checked", probe.Args("answer", "-name", "checked")...)
		env.AwaitHealth(time.Now(), network, "checked", "healthy")

		// A virtual machine's requests to a virtual IP are routed, and its replies diverted.
		vm := env.Attach(a, "vm1", network, "--tap", "tap0", "--tag", "web")
		env.Sh(a, "ip netns add guest")
		env.T.Cleanup(func() { _ = a.Run(context.Background(), "ip", "netns", "del", "guest") })
		harness.VMEnv{Env: env}.Boot(a, vm, "eth0")
		checkOnlyAllowed(env, a, "guest", "other", all...)

		for _, h := range env.Hosts() {
			if err := h.KillDaemon(); err != nil {
				env.T.Fatal(err)
			}
		}
		checkOnlyAllowed(env, a, "web", "other", all...)
		for _, h := range env.Hosts() {
			if err := h.StartDaemon(); err != nil {
				env.T.Fatal(err)
			}
		}
		checkOnlyAllowed(env, a, "web", "other", all...)

		for _, h := range env.Hosts() {
			env.WaitFor(harness.SlowTimeout, h.Name()+" reaches the leader", func(ctx context.Context) error {
				_, err := env.Do(ctx, h, "network", "inspect", network)
				return err
			})
		}
		env.Heddle(a, "policy", "rm", network)
		env.AwaitReplyFrom(a, "other", "tcp", all[0], "shop1")
	})
}

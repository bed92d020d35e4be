//go:build linux

package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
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

// enforce applies a policy on h, and waits until the given hosts have installed one.
func (env testEnv) enforce(h *lab.Host, network, text string, hosts ...*lab.Host) {
	env.t.Helper()
	file := "/run/" + network + ".toml"
	if err := os.WriteFile(h.Path(file), []byte(text), 0o600); err != nil {
		env.t.Fatal(err)
	}
	defer os.Remove(h.Path(file))
	env.heddle(h, "policy", "apply", network, file)
	var rows []cluster.Network
	env.heddleJSON(h, &rows, "network", "inspect", network)
	for _, h := range hosts {
		env.waitFor(slowTimeout, h.Name()+" installs the policy", func(ctx context.Context) error {
			return h.Run(ctx, inNetns(rows[0].Namespace, []string{"nft", "list", "chain", "bridge", "heddle-policy", "prerouting"})...)
		})
	}
}

// checkOnlyAllowed waits until one workload gets replies over TCP and UDP from all destinations, and
// then checks that another on the same host gets none.
func (env testEnv) checkOnlyAllowed(h *lab.Host, allowed, denied string, to ...netip.AddrPort) {
	env.t.Helper()
	replies := func(ctx context.Context, from, proto string, at netip.AddrPort) bool {
		out, _ := h.Output(ctx, inNetns(from, probe.Args("greet", "-n", "1", "-timeout", "1s", "-proto", proto, at.String()))...)
		return greetSucceeded(out)
	}
	leaks := make(chan string, 2*len(to))
	for _, at := range to {
		for _, proto := range []string{"tcp", "udp"} {
			env.waitFor(slowTimeout, fmt.Sprint(allowed, " reaches ", at, " over ", proto), func(ctx context.Context) error {
				if !replies(ctx, allowed, proto, at) {
					return errors.New("no reply")
				}
				return nil
			})
			go func() {
				leaks <- map[bool]string{true: fmt.Sprint(at, " over ", proto)}[replies(env.t.Context(), denied, proto, at)]
			}()
		}
	}
	for range cap(leaks) {
		if leak := <-leaks; leak != "" {
			env.t.Errorf("%s reaches %s", denied, leak)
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
func TestPolicyEnforcement(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := env.Host(1), env.Host(2)
	// shop creates a network with a policy, a backend on the given host, and two clients on a.
	shop := func(env testEnv, at *lab.Host, flags ...string) (network string, backend cluster.Endpoint) {
		network = env.createNetwork(a, append(flags, "--ipv6")...)
		env.attach(a, "web", network, "--tag", "web")
		env.attach(a, "other", network)
		backendFlags := []string{"--tag", "shop"}
		if at != a { // bridge networks have no services
			backendFlags = append(backendFlags, "--service", "shop")
		}
		backend = env.attach(at, "shop1", network, backendFlags...)
		env.startInWorkload(at, "shop1", probe.Args("answer", "-name", "shop1")...)
		env.enforce(a, network, webToShop, a, at)
		return network, backend
	}
	subtest := func(name string, test func(env testEnv)) {
		t.Run(name, func(t *testing.T) { test(testEnv{env.Cluster, t, newFinalChecks()}) })
	}

	subtest("bridge", func(env testEnv) {
		_, backend := shop(env, a, "--driver", "bridge")
		env.checkOnlyAllowed(a, "web", "other", withPort(8080, endpointAddrs(backend)...)...)
	})
	subtest("encrypted", func(env testEnv) {
		_, backend := shop(env, b, "--encrypted", "--internal")
		env.checkOnlyAllowed(a, "web", "other", withPort(8080, endpointAddrs(backend)...)...)
	})
	subtest("overlay", func(env testEnv) {
		network, backend := shop(env, b)
		vips := env.createVIPService(a, network)
		all := slices.Concat(withPort(8080, endpointAddrs(backend)...), withPort(80, vips...))
		env.checkOnlyAllowed(a, "web", "other", all...)

		env.checkResolves(a, "other", "shop1", backend)
		env.attachWithCheck(b, "checked", network, map[string]any{"kind": "tcp", "port": 8080})
		env.startInWorkload(b, "checked", probe.Args("answer", "-name", "checked")...)
		env.awaitHealth(time.Now(), network, "checked", "healthy")

		// A virtual machine's requests to a virtual IP are routed, and its replies diverted.
		vm := env.attach(a, "vm1", network, "--tap", "tap0", "--tag", "web")
		env.sh(a, "ip netns add guest")
		env.t.Cleanup(func() { _ = a.Run(context.Background(), "ip", "netns", "del", "guest") })
		vmEnv{testEnv: env}.boot(a, vm, "eth0")
		env.checkOnlyAllowed(a, "guest", "other", all...)

		for _, h := range env.Hosts() {
			if err := h.KillDaemon(); err != nil {
				env.t.Fatal(err)
			}
		}
		env.checkOnlyAllowed(a, "web", "other", all...)
		for _, h := range env.Hosts() {
			if err := h.StartDaemon(); err != nil {
				env.t.Fatal(err)
			}
		}
		env.checkOnlyAllowed(a, "web", "other", all...)

		for _, h := range env.Hosts() {
			env.waitFor(slowTimeout, h.Name()+" reaches the leader", func(ctx context.Context) error {
				_, err := env.Do(ctx, h, "network", "inspect", network)
				return err
			})
		}
		env.heddle(a, "policy", "rm", network)
		env.awaitReplyFrom(a, "other", "tcp", all[0], "shop1")
	})
}

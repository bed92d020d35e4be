//go:build linux

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// awaitReplyFrom waits until a backend answers a client at an address.
func (env testEnv) awaitReplyFrom(h *lab.Host, client, proto string, to netip.AddrPort, backend string) {
	env.t.Helper()
	env.waitFor(30*time.Second, fmt.Sprintf("%s reaches %s/%s", client, to, proto), func(ctx context.Context) error {
		out, err := h.Output(ctx, inNetns(client, probe.Args("greet", "-n", "3", "-proto", proto, to.String()))...)
		var got probe.GreetResult
		if err == nil {
			err = json.Unmarshal([]byte(out), &got)
		}
		if err != nil || got.By[backend] != 3 {
			return fmt.Errorf("%s: %v", out, err)
		}
		return nil
	})
}

// Virtual IPs forward published targets, or all ports, also for a namespace behind a workload.
func TestVirtualIPPorts(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := env.Host(1), env.Host(2)
	env.heddle(a, "network", "create", "net", "--ipv6")
	env.heddle(a, "service", "create", "shop", "--network", "net", "-p", "8088:8080", "--health", "tcp")
	env.attach(a, "client", "net")
	env.waitFor(30*time.Second, "status reports the service without a backend", func(ctx context.Context) error {
		return a.Run(ctx, "sh", "-c", "heddle status | grep 'service shop in network net has no working backend'")
	})
	env.startBackend(b, "web", "net")
	vips := env.inspectService(a, "net/shop").VIPs
	reach := func(client string, protos ...string) {
		t.Helper()
		for _, vip := range vips {
			for _, proto := range protos {
				env.awaitReplyFrom(a, client, proto, netip.AddrPortFrom(vip, 8080), "web")
			}
		}
	}
	reach("client", "tcp", "udp")

	// Nest a namespace the way Docker in Docker does.
	env.sh(a, "ip netns add inner")
	t.Cleanup(func() { _ = a.Run(context.Background(), "ip", "netns", "del", "inner") })
	env.sh(a, `set -e
ip netns exec client sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward; echo 1 >/proc/sys/net/ipv6/conf/all/forwarding'
ip netns exec client nft 'add table inet own; add chain inet own out { type nat hook postrouting priority 100; }; add rule inet own out iifname in0 masquerade'
ip -n client link add in0 up type veth peer name eth0 netns inner
ip -n inner link set eth0 up
ip -n client addr add 172.31.9.1/24 dev in0; ip -n client addr add fd31::1/64 dev in0 nodad
ip -n inner addr add 172.31.9.2/24 dev eth0; ip -n inner addr add fd31::2/64 dev eth0 nodad
ip -n inner route add default via 172.31.9.1; ip -n inner route add default via fd31::1`)
	reach("inner", "tcp", "udp")

	env.heddle(a, "service", "update", "shop", "--port-add", "80:8080")
	env.awaitReplyFrom(a, "client", "tcp", netip.AddrPortFrom(vips[0], 80), "web")
	reach("client", "tcp")

	env.attach(a, "proxied", "net", "--label", "heddle.socket-balancing=false")
	reach("proxied", "tcp")
	if rules := env.shell(a.Name(), "ip netns exec proxied nft list ruleset"); !strings.Contains(rules, vips[0].String()+" . tcp . 8080") {
		t.Errorf("no rules for TCP without socket-level balancing:\n%s", rules)
	}

	env.heddle(a, "network", "update", "net", "--label", "heddle.socket-balancing=false")
	env.waitFor(30*time.Second, "the network's label reaches its workloads", func(ctx context.Context) error {
		return b.Run(ctx, "sh", "-c", "ip netns exec web nft list ruleset | grep -F '. tcp . 8080'")
	})

	output := env.shell(b.Name(), "heddle attach typo --network net --service shpo 2>&1 && heddle status")
	for _, want := range []string{`did you mean "shop"?`, `workload typo names service "shpo"`} {
		if !strings.Contains(output, want) {
			t.Errorf("no %q in:\n%s", want, output)
		}
	}
	env.heddle(b, "detach", "typo", "--grace", "0")
}

//go:build linux

package services

import (
	"context"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

// Virtual IPs forward published targets, or all ports, also for a namespace behind a workload.
//
//heddle:tier core
func TestVirtualIPPorts(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := env.Host(1), env.Host(2)
	env.Heddle(a, "network", "create", "net", "--ipv6")
	env.Heddle(a, "service", "create", "shop", "--network", "net", "-p", "8088:8080", "--health", "tcp")
	env.Attach(a, "client", "net")
	env.WaitFor(30*time.Second, "status reports the service without a backend", func(ctx context.Context) error {
		return a.Run(ctx, "sh", "-c", "heddle status | grep 'service shop in network net has no working backend'")
	})
	env.StartBackend(b, "web", "net")
	vips := env.InspectService(a, "net/shop").VIPs
	reach := func(client string, protos ...string) {
		t.Helper()
		for _, vip := range vips {
			for _, proto := range protos {
				env.AwaitReplyFrom(a, client, proto, netip.AddrPortFrom(vip, 8080), "web")
			}
		}
	}
	reach("client", "tcp", "udp")

	// Nest a namespace the way Docker in Docker does.
	env.Sh(a, "ip netns add inner")
	t.Cleanup(func() { _ = a.Run(context.Background(), "ip", "netns", "del", "inner") })
	env.Sh(a, `set -e
ip netns exec client sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward; echo 1 >/proc/sys/net/ipv6/conf/all/forwarding'
ip netns exec client nft 'add table inet own; add chain inet own out { type nat hook postrouting priority 100; }; add rule inet own out iifname in0 masquerade'
ip -n client link add in0 up type veth peer name eth0 netns inner
ip -n inner link set eth0 up
ip -n client addr add 172.31.9.1/24 dev in0; ip -n client addr add fd31::1/64 dev in0 nodad
ip -n inner addr add 172.31.9.2/24 dev eth0; ip -n inner addr add fd31::2/64 dev eth0 nodad
ip -n inner route add default via 172.31.9.1; ip -n inner route add default via fd31::1`)
	reach("inner", "tcp", "udp")

	env.Heddle(a, "service", "update", "shop", "--port-add", "80:8080")
	env.AwaitReplyFrom(a, "client", "tcp", netip.AddrPortFrom(vips[0], 80), "web")
	reach("client", "tcp")

	env.Attach(a, "proxied", "net", "--label", "heddle.socket-balancing=false")
	reach("proxied", "tcp")
	if rules := env.Shell(a.Name(), "ip netns exec proxied nft list ruleset"); !strings.Contains(rules, vips[0].String()+" . tcp . 8080") {
		t.Errorf("no rules for TCP without socket-level balancing:\n%s", rules)
	}

	env.Heddle(a, "network", "update", "net", "--label", "heddle.socket-balancing=false")
	env.WaitFor(30*time.Second, "the network's label reaches its workloads", func(ctx context.Context) error {
		return b.Run(ctx, "sh", "-c", "ip netns exec web nft list ruleset | grep -F '. tcp . 8080'")
	})

	output := env.Shell(b.Name(), "heddle attach typo --network net --service shpo 2>&1 && heddle status")
	for _, want := range []string{`did you mean "shop"?`, `workload typo names service "shpo"`} {
		if !strings.Contains(output, want) {
			t.Errorf("no %q in:\n%s", want, output)
		}
	}
	env.Heddle(b, "detach", "typo", "--grace", "0")
}

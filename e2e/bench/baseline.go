//go:build linux

package main

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/heddle-net/heddle/e2e/lab"
)

// plainVXLAN connects two hosts with a VXLAN configured by iproute2, as the baseline. It has
// heddle's topology (a bridge and a VXLAN device in one namespace, and a veth to the workload),
// static entries and no netfilter rules. It is removed with the hosts.
func plainVXLAN(ctx context.Context, a, b *lab.Host, mtu int) (netPath, error) {
	for i, at := range []struct{ local, remote *lab.Host }{{a, b}, {b, a}} {
		if err := at.local.Run(
			ctx, "sh", "-ec", plainVXLANScript(at.local.Addr(), at.remote.Addr(), 1+i, 2-i, mtu),
		); err != nil {
			return netPath{}, fmt.Errorf("failed to create plain VXLAN: %w", err)
		}
	}
	return plainVXLANPath(a, b), nil
}

func plainVXLANPath(a, b *lab.Host) netPath {
	return netPath{
		name: "plain VXLAN",
		from: a.Path("/run/netns/hand-w"), to: b.Path("/run/netns/hand-w"),
		addr: map[family]netip.Addr{
			ipv4: netip.MustParseAddr("10.200.0.2"), ipv6: netip.MustParseAddr("fd00:200::2"),
		},
	}
}

// plainVXLANScript returns the setup script for one host. localID and remoteID number the local
// and remote workloads.
func plainVXLANScript(local, remote netip.Addr, localID, remoteID, mtu int) string {
	return fmt.Sprintf(`
ip netns add hand
ip netns add hand-w
ip netns exec hand sh -c 'for f in /proc/sys/net/bridge/bridge-nf-call-*; do test ! -e $f || echo 0 >$f; done'
ip link add vx0 netns hand mtu %[5]d type vxlan id 4242 dstport 4789 local %[1]s nolearning
ip -n hand link add br0 mtu %[5]d type bridge forward_delay 0 mcast_snooping 0
ip -n hand link add e1 mtu %[5]d type veth peer name eth0 mtu %[5]d address 02:42:00:00:00:0%[3]d netns hand-w
ip -n hand link set e1 master br0 up
ip -n hand link set vx0 master br0 up
ip -n hand link set br0 up
ip -n hand-w link set lo up
ip -n hand-w addr add 10.200.0.%[3]d/24 dev eth0
ip -n hand-w addr add fd00:200::%[3]d/64 dev eth0 nodad
ip -n hand-w link set eth0 up
ip -n hand-w neigh add 10.200.0.%[4]d lladdr 02:42:00:00:00:0%[4]d dev eth0
ip -n hand-w neigh add fd00:200::%[4]d lladdr 02:42:00:00:00:0%[4]d dev eth0
bridge -n hand fdb add 02:42:00:00:00:0%[4]d dev vx0 dst %[2]s self master static
`, local, remote, localID, remoteID, mtu)
}

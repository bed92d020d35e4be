//go:build linux

package main

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/e2e/lab"
)

// leastEncryptedRatio is the target for an encrypted overlay's throughput, relative to routedWireGuard.
const leastEncryptedRatio = 0.9

// routedWireGuard connects containers on two hosts as a user would without an overlay: each host has
// a bridge with its own subnets, and routes the other's through a WireGuard device. Like heddle, it
// uses kernel WireGuard if available and wireguard-go otherwise. It is removed with the hosts.
func routedWireGuard(ctx context.Context, a, b *lab.Host) (netPath, error) {
	self, err := os.Executable()
	if err != nil {
		return netPath{}, err
	}
	program, hosts := filepath.Join(filepath.Dir(self), "wireguard-go"), []*lab.Host{a, b}

	var keys [2]string
	for i, h := range hosts {
		key, err := h.Output(ctx, "sh", "-ec", routedHost, "sh", program, strconv.Itoa(1+i))
		if err != nil {
			return netPath{}, fmt.Errorf("failed to create WireGuard device: %w", err)
		}
		keys[i] = strings.TrimSpace(key)
	}
	for i, h := range hosts {
		err := h.Run(ctx, "sh", "-ec", routedPeer, "sh", keys[1-i], hosts[1-i].Addr().String(), strconv.Itoa(2-i))
		if err != nil {
			return netPath{}, fmt.Errorf("failed to add WireGuard peer: %w", err)
		}
	}

	return netPath{
		name: "routed WireGuard",
		from: a.Path("/run/netns/routed"), to: b.Path("/run/netns/routed"),
		addr: map[family]netip.Addr{
			ipv4: netip.MustParseAddr("10.201.2.2"), ipv6: netip.MustParseAddr("fd00:201:2::2"),
		},
	}, nil
}

// routedHost sets up host number $2 and prints its public key. The MTU is the default of wg-quick.
// It starts wireguard-go ($1) in its own session, as heddle does, because the scheduler may share CPU
// time by session.
const routedHost = `
for f in /proc/sys/net/bridge/bridge-nf-call-*; do test ! -e $f || echo 0 >$f; done
echo 1 >/proc/sys/net/ipv4/ip_forward
echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
ip netns add routed
ip link add br0 mtu 1420 type bridge forward_delay 0 mcast_snooping 0
ip link add e1 mtu 1420 type veth peer name eth0 mtu 1420 netns routed
ip link set e1 master br0 up
ip addr add 10.201.$2.1/24 dev br0
ip addr add fd00:201:$2::1/64 dev br0 nodad
ip link set br0 up
ip -n routed addr add 10.201.$2.2/24 dev eth0
ip -n routed addr add fd00:201:$2::2/64 dev eth0 nodad
ip -n routed link set eth0 up
ip -n routed route add default via 10.201.$2.1
ip -n routed route add default via fd00:201:$2::1

ip link add wg0 type wireguard 2>/dev/null || setsid -w "$1" wg0 >/dev/null 2>&1
key=$(wg genkey)
echo "$key" | wg set wg0 listen-port 51820 private-key /dev/stdin
ip link set wg0 mtu 1420 up
echo "$key" | wg pubkey
`

// routedPeer adds host number $3, with the public key $1 and the address $2.
const routedPeer = `
wg set wg0 peer $1 endpoint $2:51820 allowed-ips 10.201.$3.0/24,fd00:201:$3::/64
ip route add 10.201.$3.0/24 dev wg0
ip route add fd00:201:$3::/64 dev wg0
`

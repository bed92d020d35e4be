//go:build linux

package vm_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/vm"
)

// Debian's kernel has WireGuard, so heddle uses it. Workload packets must not be readable on the
// underlay. A plain network serves as the control.
func TestKernelWireGuard(t *testing.T) {
	env := sharedCluster(t)
	a, b := env.attachSealed()
	for _, h := range []*vm.Host{env.hostA, env.hostB} {
		env.waitFor(h.Name()+" reports its encryption implementation", func(context.Context) error {
			var rows []struct{ Encryption string }
			err := json.Unmarshal([]byte(env.run(h, "heddle", "node", "inspect", h.Name())), &rows)
			if err == nil && (len(rows) != 1 || rows[0].Encryption != "kernel") {
				err = fmt.Errorf("got %+v, want kernel encryption", rows)
			}
			return err
		})
	}
	stopCapture := env.Capture()
	env.checkReachable(env.hostA, "sa", b)
	env.checkReachable(env.hostB, "sb", a)
	frames := stopCapture()
	if n := countCleartext(frames, a, b); n > 0 {
		t.Errorf("%d of %d frames show addresses of an encrypted network", n, len(frames))
	}
	if n := countWireGuard(frames); n < 8 {
		t.Errorf("got %d frames to WireGuard ports, want at least 4 requests and 4 replies", n)
	}
	p, q := env.attach(env.hostA, "a"), env.attach(env.hostB, "b")
	stopCapture = env.Capture()
	env.checkReachable(env.hostA, "a", q)
	if n := countCleartext(stopCapture(), p, q); n < 2 {
		t.Errorf("%d frames show addresses of a plain network, want at least 2", n)
	}
}

// attachSealed creates an encrypted network with the workloads sa and sb.
func (env testEnv) attachSealed() (a, b cluster.Endpoint) {
	env.run(env.hostA, "heddle", "network", "create", "sealed", "--encrypted", "--ipv6")
	env.t.Cleanup(func() {
		err := cluster.Eventually(context.Background(), waitTimeout, func(ctx context.Context) error {
			return env.hostA.Run(ctx, "heddle", "network", "rm", "sealed")
		})
		if err != nil {
			env.t.Error(err)
		}
	})
	return env.attachTo("sealed", env.hostA, "sa"), env.attachTo("sealed", env.hostB, "sb")
}

// The kernel ignores an initiation that is older than the last one from the same key.
//
//heddle:tier release
func TestKernelWireGuardAfterClockGoesBack(t *testing.T) {
	env := sharedCluster(t)
	_, b := env.attachSealed()
	env.checkReachable(env.hostA, "sa", b)

	// Without a daemon, a host that has dropped its session shows what the kernel does.
	const reconnect = `ip netns exec heddle-wg sh -ec 'routes=$(ip -6 route show dev heddle-wg0)
		sysctl -qw net.ipv6.conf.heddle-wg0.keep_addr_on_down=1
		ip link set heddle-wg0 down; ip link set heddle-wg0 up
		echo "$routes" | while read route; do ip -6 route replace $route dev heddle-wg0; done'`
	env.run(env.hostB, "nft", "table inet idle { chain out { type filter hook postrouting priority 0; udp dport 5379 @th,64,8 1 drop; }; }")
	defer env.run(env.hostB, "nft", "delete table inet idle")
	env.run(env.hostA, "sh", "-ec", "systemctl stop heddle; "+reconnect)
	defer env.run(env.hostA, "systemctl", "start", "heddle")
	env.awaitReachable(env.hostA, "sa", b)

	defer env.setClocks(0)
	env.run(env.hostA, "sh", "-ec", "date -s '-1 week'; "+reconnect)
	if env.hostA.Run(t.Context(), probeInWorkload("sa", "ping", b.IPv4.Addr().String())...) == nil {
		t.Error("the peer has accepted an older initiation, so the test is ineffective")
	}

	env.run(env.hostA, "systemctl", "start", "heddle")
	env.awaitReachable(env.hostA, "sa", b)
}

// countCleartext counts the frames that contain a cleartext IP header from one workload to the other.
func countCleartext(frames [][]byte, from, to cluster.Endpoint) (n int) {
	for _, f := range frames {
		for i, src := range endpointAddrs(from) {
			if bytes.Contains(f, append(src.AsSlice(), endpointAddrs(to)[i].AsSlice()...)) {
				n++
			}
		}
	}
	return n
}

// countWireGuard counts UDP datagrams to heddle's WireGuard ports. A path may use either address family.
func countWireGuard(frames [][]byte) (n int) {
	for _, f := range frames {
		if port := udpDestinationPort(f); port == 5379 || port == 5381 {
			n++
		}
	}
	return n
}

// udpDestinationPort returns the destination port of an Ethernet frame, or 0 if it is not UDP.
func udpDestinationPort(f []byte) uint16 {
	const ipv4, ipv6, udp = 0x0800, 0x86dd, 17
	switch {
	case len(f) >= 38 && binary.BigEndian.Uint16(f[12:]) == ipv4 && f[23] == udp:
		return binary.BigEndian.Uint16(f[36:])
	case len(f) >= 58 && binary.BigEndian.Uint16(f[12:]) == ipv6 && f[20] == udp:
		return binary.BigEndian.Uint16(f[56:])
	}
	return 0
}

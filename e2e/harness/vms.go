//go:build linux

package harness

import (
	"fmt"
	"os"
	"strings"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// VMEnv is a cluster with the network "app", the workload "client" on the manager, and the virtual
// machine "vm1" on host a. The VM is simulated by the namespace "guest" and a process that relays
// frames between it and the tap.
type VMEnv struct {
	Env
	M, A, B    *lab.Host
	VM, Client cluster.Endpoint
}

// Boot connects a NIC of the simulated VM to an endpoint's tap and returns its DHCP lease. The IPv6
// address is set manually, because busybox has no DHCPv6 client.
func (g VMEnv) Boot(h *lab.Host, e cluster.Endpoint, dev string, flags ...string) string {
	g.T.Helper()
	g.StartServer(h, probe.Args("guest", append(flags, e.Interface, "/run/netns/guest", dev)...))
	g.Sh(h, fmt.Sprintf("ip -n guest link set %s address %s up", dev, e.MAC))
	if e.IPv6.IsValid() {
		g.Sh(h, fmt.Sprintf("ip -n guest addr add %s dev %s nodad", e.IPv6, dev))
	}
	return g.Lease(h, dev)
}

// Lease configures a guest by DHCP, and returns a summary of its lease.
func (g VMEnv) Lease(h *lab.Host, dev string) string {
	g.T.Helper()
	script := g.T.TempDir() + "/dhcp"
	if err := os.WriteFile(script, []byte(`#!/bin/sh
test $1 = bound || exit 0
ip link set $interface mtu $mtu
ip addr replace $ip/$mask dev $interface
test -z "$router" || ip route replace default via $router
echo "$hostname $ip/$mask router=$router dns=$dns mtu=$mtu $domain"
`), 0o755); err != nil {
		g.T.Fatal(err)
	}
	out, err := h.Output(g.T.Context(), InNetns("guest", []string{"busybox", "udhcpc", "-nqf", "-T1", "-t10", "-i", dev, "-s", script})...)
	if err != nil {
		g.T.Fatal(err)
	}
	return strings.TrimSpace(out)
}

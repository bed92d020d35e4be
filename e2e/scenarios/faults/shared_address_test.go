//go:build linux

package faults

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A daemon that reads an announcement late does not undo a later takeover on another node. Its own
// workloads, which have heard only the earlier announcement, follow the takeover too.
//
//heddle:tier core
func TestSharedAddressWithStalledDaemon(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	stalled, other := env.Host(4), env.Host(5)
	hosts := map[string]*lab.Host{"one": stalled, "two": other, "near": stalled, "far": env.Host(1)}

	// The marker is not taken back, so its move shows that the daemon has caught up.
	const ipv4, ipv6, marker = "10.161.0.50", "fd00:161::50", "10.161.0.51"
	all := []string{ipv4, ipv6, marker}
	allow := "--allow-address=" + strings.Join(all, ",")
	network := env.CreateNetwork(stalled, "--subnet", "10.161.0.0/24,fd00:161::/64", allow)
	env.Attach(hosts["near"], "near", network)
	env.Attach(hosts["far"], "far", network)
	for _, name := range []string{"one", "two"} {
		env.Attach(hosts[name], name, network, allow)
		env.ServeIn(hosts[name], name)
	}

	addAddresses := func(name string) {
		for _, ip := range all {
			env.Sh(hosts[name], fmt.Sprintf("ip -n %s addr add %s dev eth0 nodad", name, ip))
		}
	}
	announce := func(name string, ips ...string) {
		command := probe.Args("announce", append([]string{"eth0"}, ips...)...)
		if err := hosts[name].Run(t.Context(), harness.InNetns(name, command)...); err != nil {
			t.Error(err)
		}
	}
	awaitOwner := func(owner string, ips ...string) {
		t.Helper()
		for _, client := range []string{"far", "near"} {
			for _, ip := range ips {
				env.WaitFor(testenv.Timeout, client+" reaches "+owner+" at "+ip, func(context.Context) error {
					output, err := env.Fetch(hosts[client], client, net.JoinHostPort(ip, "80"))
					if err == nil && !strings.Contains(output, "from "+owner) {
						err = fmt.Errorf("got a response from the wrong workload: %s", strings.TrimSpace(output))
					}
					return err
				})
			}
		}
	}

	addAddresses("two")
	announce("two", all...)
	awaitOwner("two", all...)

	addAddresses("one")
	env.Must(stalled.PauseDaemon())
	announce("one", all...)
	announce("two", ipv4, ipv6)
	env.Must(stalled.ContinueDaemon())

	awaitOwner("one", marker)
	awaitOwner("two", ipv4, ipv6)
}

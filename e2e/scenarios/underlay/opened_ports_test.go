//go:build linux

package underlay

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Workers that have joined with closed ports become reachable once all of them are open, and keep their
// connections. The first does so while the cluster still has relays, and the second ends them. The
// second has joined with the latest release.
//
//heddle:tier release
func TestOpenedPortsMakeNodeReachable(t *testing.T) {
	harness.Parallel(t)
	env := harness.IngressEnv{Env: harness.StartCluster(t, cluster.Config{Managers: 1, Spare: 2})}
	m, first, second := env.Host(1), env.Host(2), env.Host(3)
	token := env.Heddle(m, "token", "create", "worker", "-q")
	env.Heddle(m, "network", "create", "sealed", "--encrypted")
	env.Heddle(m, "network", "create", "plain")
	env.StartEchoBackend(m, "server", "--network", "sealed")
	plain := env.Attach(m, "plain", "plain")

	dir, err := cluster.Bin()
	env.Must(err)
	install := func(h *lab.Host, binary string) {
		env.Must(h.StopDaemon())
		h.Install(binary)
		env.Must(h.StartDaemon())
	}
	install(second, harness.Release(t))

	block := func(h *lab.Host, match string) {
		env.Sh(h, "nft 'add table inet closed; add chain inet closed in { type filter hook input priority 0; }; flush chain inet closed in; "+
			"add rule inet closed in iifname eth0 ct state new "+match+" drop'")
	}
	address := func(h *lab.Host) []string { return []string{"node", "inspect", h.Name(), "--format", "{{.Addr}}"} }
	for _, h := range []*lab.Host{first, second} {
		block(h, "")
		env.Heddle(h, "join", m.Addr().String(), "--token", token)
		env.Heddle(h, "attach", "client-"+h.Name(), "--network", "sealed")
	}

	block(second, "udp dport { 4789, 5381 }")
	install(second, filepath.Join(dir, "heddle"))
	env.WaitFor(harness.SlowTimeout, "the log names the closed ports", func(context.Context) error {
		want := fmt.Sprintf("cannot reach %s:4789/udp, %[1]s:5381/udp", second.Addr())
		if !strings.Contains(second.DaemonLog(), want) {
			return fmt.Errorf("it lacks %q", want)
		}
		return nil
	})

	for _, h := range []*lab.Host{first, second} {
		env.WaitForOutput(m, address(h), "NAT")
		var conn net.Conn
		server := netip.AddrPortFrom(env.Endpoint(m, "server").IPv4.Addr(), 80)
		env.WaitFor(harness.SlowTimeout, "a connection", func(context.Context) (err error) {
			conn, err = harness.ConnSpec{NS: harness.NetnsPath(h, "client-"+h.Name()), Proto: "tcp", To: server}.Dial()
			return err
		})
		defer conn.Close()

		env.Sh(h, "nft delete table inet closed")
		env.WaitForOutput(m, address(h), h.Addr().String()+":5377")
		env.Attach(h, "plain-"+h.Name(), "plain")
		env.CheckReachable(h, "plain-"+h.Name(), plain)
		env.WaitFor(harness.SlowTimeout, "a reply on the old connection", func(context.Context) error {
			_, _, err := harness.RequestOn(conn)
			return err
		})
	}

	env.RestartDaemon(first)
	waitForGossip(env.Env, m, first, second)
	env.Heddle(m, "node", "promote", first.Name())
	env.Heddle(m, "node", "demote", first.Name())
}

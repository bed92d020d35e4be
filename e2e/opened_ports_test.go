//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/released"
)

// Workers that have joined with closed ports become reachable once all of them are open, and keep their
// connections. The first does so while the cluster still has relays, and the second ends them. The
// second has joined with an older version.
func TestOpenedPortsMakeNodeReachable(t *testing.T) {
	t.Parallel()
	env := ingressEnv{testEnv: startCluster(t, cluster.Config{Managers: 1, Spare: 2})}
	m, first, second := env.Host(1), env.Host(2), env.Host(3)
	token := env.heddle(m, "token", "create", "worker", "-q")
	env.heddle(m, "network", "create", "sealed", "--encrypted")
	env.heddle(m, "network", "create", "plain")
	env.startEchoBackend(m, "server", "--network", "sealed")
	plain := env.attach(m, "plain", "plain")

	dir, err := cluster.Bin()
	env.must(err)
	install := func(h *lab.Host, binary string) {
		env.must(h.StopDaemon())
		h.Install(binary)
		env.must(h.StartDaemon())
	}
	install(second, buildCommit(t, released.Level11))

	block := func(h *lab.Host, match string) {
		env.sh(h, "nft 'add table inet closed; add chain inet closed in { type filter hook input priority 0; }; flush chain inet closed in; "+
			"add rule inet closed in iifname eth0 ct state new "+match+" drop'")
	}
	address := func(h *lab.Host) []string { return []string{"node", "inspect", h.Name(), "--format", "{{.Addr}}"} }
	for _, h := range []*lab.Host{first, second} {
		block(h, "")
		env.heddle(h, "join", m.Addr().String(), "--token", token)
		env.heddle(h, "attach", "client-"+h.Name(), "--network", "sealed")
	}

	block(second, "udp dport { 4789, 5381 }")
	install(second, filepath.Join(dir, "heddle"))
	env.waitFor(slowTimeout, "the log names the closed ports", func(context.Context) error {
		want := fmt.Sprintf("cannot reach %s:4789/udp, %[1]s:5381/udp", second.Addr())
		if !strings.Contains(second.DaemonLog(), want) {
			return fmt.Errorf("it lacks %q", want)
		}
		return nil
	})

	for _, h := range []*lab.Host{first, second} {
		env.waitForOutput(m, address(h), "NAT")
		var conn net.Conn
		server := netip.AddrPortFrom(env.endpoint(m, "server").IPv4.Addr(), 80)
		env.waitFor(slowTimeout, "a connection", func(context.Context) (err error) {
			conn, err = connSpec{ns: netnsPath(h, "client-"+h.Name()), proto: "tcp", to: server}.dial()
			return err
		})
		defer conn.Close()

		env.sh(h, "nft delete table inet closed")
		env.waitForOutput(m, address(h), h.Addr().String()+":5377")
		env.attach(h, "plain-"+h.Name(), "plain")
		env.checkReachable(h, "plain-"+h.Name(), plain)
		env.waitFor(slowTimeout, "a reply on the old connection", func(context.Context) error {
			_, _, err := requestOn(conn)
			return err
		})
	}

	env.restartDaemon(first)
	env.waitForGossip(m, first, second)
	env.heddle(m, "node", "promote", first.Name())
	env.heddle(m, "node", "demote", first.Name())
}

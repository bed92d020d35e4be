//go:build linux

package services

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

func TestSourcePorts(t *testing.T) {
	harness.Parallel(t)
	env := startTwoNodes(t)
	m, w := env.Host(1), env.Host(2)
	const timeout = "net.netfilter.nf_conntrack_tcp_timeout_"
	env.Sh(m, fmt.Sprintf("sysctl -qw %stime_wait=0 %[1]sestablished=600 %[1]sclose_wait=5", timeout))
	env.Heddle(m, "network", "create", "net")
	env.Heddle(m, "service", "create", "shop", "--network", "net", "--publish", "8080:80")
	env.Heddle(m, "attach", "web", "--network", "net", "--service", "shop")
	env.AwaitBackendState(w, "shop", m.Name(), "web", "used", "")
	serveAndClose(env, m, "web")

	hasTimeouts := func(want string) error {
		out := env.RunInNetwork(m, "net", fmt.Sprintf("sysctl -n %stime_wait %[1]sestablished %[1]sclose_wait", timeout))
		if got := strings.Join(strings.Fields(out), " "); got != want {
			return fmt.Errorf("the network's timeouts are %s, want %s", got, want)
		}
		return nil
	}
	env.Must(hasTimeouts("0 432000 432000"))

	// Conntrack now releases a port before the backend does, as it does under load. One of the two nodes
	// gets the lower timestamps from a port, so one of the two changes is rejected.
	connectInTurn(env, 20000, 8, m, w, m)
	env.Sh(m, "sysctl -qw "+timeout+"time_wait=120")
	env.WaitFor(harness.SlowTimeout, "the network follows the host", func(context.Context) error { return hasTimeouts("120 432000 432000") })

	connectInTurn(env, 21000, 20, m)
	for _, f := range env.Doctor(m).Findings {
		if f.Name == "client ports" || f.Name == "source ports" {
			t.Errorf("with few connections through one node: %+v", f)
		}
	}

	connectInTurn(env, 21000, 20, w)
	for port := range uint16(424) { // NAT keeps these ports within their range
		_, err := listenUDP(env, m, "web", 600+port).WriteToUDPAddrPort(nil, netip.AddrPortFrom(env.Client.Addr(), 2049))
		env.Must(err)
	}
	diagnosis := env.Doctor(m)
	env.MustFind(diagnosis, "client ports", "warning", "to port 80 of web through 2 nodes")
	env.MustFind(diagnosis, "source ports", "problem", "this host uses 424 of the 424")
	env.Heddle(m, "detach", "web")
}

// serveAndClose runs a server that closes each connection first, and so keeps it in TIME_WAIT.
func serveAndClose(env harness.IngressEnv, h *lab.Host, workload string) {
	var l net.Listener
	env.Must(lab.InNetNS(harness.NetnsPath(h, workload), func() (err error) {
		l, err = net.Listen("tcp", ":80")
		return err
	}))
	env.T.Cleanup(func() { l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			c.Close()
		}
	}()
}

// connectInTurn connects to each node from the same range of the client's ports.
func connectInTurn(env harness.IngressEnv, firstPort, ports uint16, nodes ...*lab.Host) {
	env.T.Helper()
	for _, h := range nodes {
		for i := range ports {
			spec := env.ClientConn("tcp", h.Addr(), 8080)
			spec.From = netip.AddrPortFrom(env.Client.Addr(), firstPort+i)
			conn, err := spec.Dial()
			env.Must(err)
			env.Must(conn.SetDeadline(time.Now().Add(testenv.Timeout)))
			_, err = io.ReadAll(conn)
			conn.Close()
			env.Must(err)
		}
	}
}

//go:build linux

package services

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// startTwoNodes starts a cluster of two nodes, and an external client.
func startTwoNodes(t *testing.T) harness.IngressEnv {
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1, Lab: lab.Config{IPv6: true}})
	return harness.IngressEnv{Env: env, Client: env.Host(3)}
}

func TestFlowsEndWithTheirWorkload(t *testing.T) {
	harness.Parallel(t)
	env := startTwoNodes(t)
	m, w := env.Host(1), env.Host(2)
	for _, h := range []*lab.Host{m, w} {
		env.Sh(h, "sysctl -qw net.netfilter.nf_conntrack_udp_timeout=600")
	}
	env.Heddle(m, "network", "create", "net", "--ipv6")
	env.Heddle(m, "network", "create", "local", "--ipv6", "--driver", "bridge")
	defer env.Heddle(m, "network", "rm", "local")
	env.Heddle(m, "attach", "bystander", "--network", "net")
	env.Sh(m, "ip -all netns exec sysctl -n net.netfilter.nf_conntrack_udp_timeout | grep -x 600")
	bystander := startCall(env, m, "bystander", 5000)

	detach := func(env harness.IngressEnv) { env.Heddle(m, "detach", "old") }
	env.Step("overlay", func(env harness.IngressEnv) { replaceCaller(env, "net", "net", 5060, detach) })
	env.Step("from a bridge to another network", func(env harness.IngressEnv) { replaceCaller(env, "local", "net", 5061, detach) })
	env.Step("while the daemon is down", func(env harness.IngressEnv) {
		replaceCaller(env, "local", "net", 5062, func(env harness.IngressEnv) {
			env.StopDaemons(m)
			env.Sh(m, "ip netns del old-ns")
			env.StartDaemons(m)
			_, _ = env.Do(env.T.Context(), m, "detach", "old") // the daemon may have been faster
		})
	})

	env.Step("a service's backend sends first", checkBackendRegainsPort)

	env.Step("egress IP", func(env harness.IngressEnv) {
		env.Heddle(m, "network", "create", "far", "--ipv6")
		env.Heddle(m, "egress", "create", "out", "--network", "far", "--node", m.Name())
		env.Heddle(w, "attach", "remote", "--network", "far")
		call := startCall(env, w, "remote", 5063)
		if got := call.seen[0].Addr().Unmap(); got != m.Addr() {
			env.T.Fatalf("the peer sees %s instead of the gateway", got)
		}

		env.Heddle(w, "detach", "remote")
		env.AwaitShell(m, "! (cat /proc/net/nf_conntrack; ip -all netns exec cat /proc/net/nf_conntrack) | grep 'port=5063 '")
	})

	env.Step("clients of another node", func(env harness.IngressEnv) {
		env.Heddle(m, "service", "create", "shop", "--network", "net", "--publish", "8080:80")
		env.StartEchoBackend(w, "web", "--network", "net", "--service", "shop")
		env.HoldConnections(env.ClientConn("tcp", m.Addr(), 8080), "web")

		env.Heddle(w, "detach", "web", "--grace", "0s")
		for _, h := range []*lab.Host{m, w} {
			env.AwaitShell(h, "! ip -all netns exec cat /proc/net/nf_conntrack | grep 'ESTABLISHED.*sport=80 '")
		}
	})

	bystander.checkHeardBy(env, bystander.workload)
}

// replaceCaller replaces a workload that has sent from its published port, and gives its addresses to another.
func replaceCaller(env harness.IngressEnv, network, nextNetwork string, port uint16, remove func(harness.IngressEnv)) {
	m, publish := env.Host(1), fmt.Sprintf("%d:%[1]d/udp", port)
	env.Sh(m, "ip netns add old-ns && ip -n old-ns link set lo up")
	env.Heddle(m, "attach", "old", "--network", network, "--netns", "/run/netns/old-ns", "-p", publish)
	defer env.Sh(m, "ip netns del old-ns || true")
	old := env.Endpoint(m, "old")
	call := startCall(env, m, "old-ns", port)
	env.Must(env.Ping(m, "old-ns", env.Client.Addr(), env.Client.Addr6()))
	call.workload.Close()

	remove(env)
	env.Heddle(m, "attach", "stranger", "--network", network, "--ip", old.IPv4.Addr().String(), "--ip6", old.IPv6.Addr().String())
	defer env.Heddle(m, "detach", "stranger")
	for entry := range strings.Lines(env.Stdout(m, "cat /proc/net/nf_conntrack; ip -all netns exec cat /proc/net/nf_conntrack")) {
		toPeer := strings.Contains(entry, env.Client.Addr().String()+" ") || strings.Contains(entry, env.Client.Addr6().StringExpanded())
		if toPeer && (strings.Contains(entry, "icmp") || strings.Contains(entry, fmt.Sprintf("port=%d ", port))) {
			env.T.Errorf("an entry is left: %s", entry)
		}
	}

	env.Heddle(m, "attach", "new", "--network", nextNetwork, "-p", publish)
	defer env.Heddle(m, "detach", "new")
	call.checkHeardBy(env, listenUDP(env, m, "new", port))
}

// checkBackendRegainsPort has a backend send while its peer's flow holds the port: at first to no backend,
// and then to its predecessor.
func checkBackendRegainsPort(env harness.IngressEnv) {
	const port = 5064
	m := env.Host(1)
	peer := listenUDP(env, env.Client, "", port)
	public, remote := netip.AddrPortFrom(m.Addr(), port), netip.AddrPortFrom(env.Client.Addr(), port)
	env.Heddle(m, "service", "create", "sip", "--network", "net", "--publish", "5064:5064/udp", "--health", "tcp", "--health-port", "5064")
	defer env.Heddle(m, "detach", "second")

	for _, name := range []string{"first", "second"} {
		_, err := peer.WriteToUDPAddrPort(nil, public)
		env.Must(err)
		env.Heddle(m, "attach", name, "--network", "net", "--service", "sip")
		backend := listenUDP(env, m, name, port)
		if from, err := passDatagram(backend, peer, remote, testenv.Timeout); err != nil || from.Port() == port {
			env.T.Fatalf("%s is seen at %s before it serves, want another port: %v", name, from, err)
		}

		env.Must(lab.InNetNS(harness.NetnsPath(m, name), func() error {
			check, err := net.ListenTCP("tcp", &net.TCPAddr{Port: port})
			env.T.Cleanup(func() { check.Close() })
			return err
		}))
		if name == "second" {
			env.Heddle(m, "detach", "first", "--grace", "0s")
		}
		env.WaitFor(testenv.Timeout, name+" and its peer see each other's port", func(context.Context) error {
			in, _ := passDatagram(peer, backend, public, time.Second)
			out, _ := passDatagram(backend, peer, remote, time.Second)
			if in.Port() != port || out.Port() != port {
				return fmt.Errorf("they see %s and %s", in, out)
			}
			return nil
		})
	}
}

// udpCall is a flow in each family that a workload has opened to the external client.
type udpCall struct {
	workload, peer *net.UDPConn
	seen           []netip.AddrPort // by the peer
}

func startCall(env harness.IngressEnv, h *lab.Host, workload string, port uint16) udpCall {
	env.T.Helper()
	c := udpCall{workload: listenUDP(env, h, workload, port), peer: listenUDP(env, env.Client, "", port)}

	for _, to := range []netip.Addr{env.Client.Addr(), env.Client.Addr6()} {
		env.WaitFor(testenv.Timeout, workload+" reaches its peer", func(context.Context) error {
			from, err := passDatagram(c.workload, c.peer, netip.AddrPortFrom(to, port), time.Second)
			if err == nil {
				c.seen = append(c.seen, from)
			}
			return err
		})
	}
	return c
}

func (c udpCall) checkHeardBy(env harness.IngressEnv, listener *net.UDPConn) {
	env.T.Helper()
	for _, to := range c.seen {
		if _, err := passDatagram(c.peer, listener, to, testenv.Timeout); err != nil {
			env.T.Fatalf("the peer's datagram to %s did not arrive: %v", to, err)
		}
	}
}

// passDatagram sends one datagram, and returns the source with which it arrives.
func passDatagram(sender, receiver *net.UDPConn, to netip.AddrPort, timeout time.Duration) (netip.AddrPort, error) {
	if _, err := sender.WriteToUDPAddrPort([]byte(to.String()), to); err != nil {
		return netip.AddrPort{}, err
	}
	_ = receiver.SetReadDeadline(time.Now().Add(timeout))
	for b := make([]byte, 100); ; {
		if n, from, err := receiver.ReadFromUDPAddrPort(b); err != nil || string(b[:n]) == to.String() {
			return from, err
		}
	}
}

func listenUDP(env harness.IngressEnv, h *lab.Host, workload string, port uint16) (conn *net.UDPConn) {
	env.T.Helper()
	env.Must(lab.InNetNS(harness.NetnsPath(h, workload), func() (err error) {
		conn, err = net.ListenUDP("udp", &net.UDPAddr{Port: int(port)})
		return err
	}))
	env.T.Cleanup(func() { conn.Close() })
	return conn
}

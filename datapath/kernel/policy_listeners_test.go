package kernel

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// tcpPair holds both ends of a connection.
type tcpPair struct{ client, server net.Conn }

// reusePort lets a port be listened on and connected from at once.
func reusePort(_, _ string, c syscall.RawConn) (err error) {
	if err := c.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) }); err != nil {
		return err
	}
	return err
}

// connectPair opens a connection between two ports. Port 0 is any.
func connectPair(t *testing.T, client, server *party, family int, from, to uint16) tcpPair {
	t.Helper()
	return connectPairVia(t, client, server, family, from, netip.AddrPortFrom(server.addrs[family], to))
}

// connectPairVia is like connectPair, but the client connects to an address that leads to the server.
func connectPairVia(t *testing.T, client, server *party, family int, from uint16, to netip.AddrPort) tcpPair {
	t.Helper()
	listener, err := inNetns(t, server.path, func() (net.Listener, error) {
		config := net.ListenConfig{Control: reusePort}
		return config.Listen(context.Background(), "tcp", netip.AddrPortFrom(server.addrs[family], to.Port()).String())
	})
	must(t, err)
	defer listener.Close()
	to = netip.AddrPortFrom(to.Addr(), listener.Addr().(*net.TCPAddr).AddrPort().Port())

	var p tcpPair
	p.client, err = inNetns(t, client.path, func() (net.Conn, error) {
		source := net.TCPAddrFromAddrPort(netip.AddrPortFrom(client.addrs[family], from))
		dialer := net.Dialer{LocalAddr: source, Control: reusePort, Timeout: 2 * longTimeout}
		return dialer.Dial("tcp", to.String())
	})
	must(t, err)
	p.server, err = listener.Accept()
	must(t, err)

	t.Cleanup(func() {
		for _, c := range []net.Conn{p.client, p.server} { // a blocked FIN would be repeated
			c.(*net.TCPConn).SetLinger(0)
			c.Close()
		}
	})
	return p
}

func sendByte(t *testing.T, c net.Conn) {
	t.Helper()
	_, err := c.Write([]byte{1})
	must(t, err)
}

func receivesByte(c net.Conn, within time.Duration) bool {
	c.SetReadDeadline(time.Now().Add(within))
	_, err := io.ReadFull(c, make([]byte, 1))
	return err == nil
}

func mustWork(t *testing.T, pairs ...tcpPair) {
	t.Helper()
	for _, p := range pairs {
		sendByte(t, p.client)
		sendByte(t, p.server)
		if !receivesByte(p.server, longTimeout) || !receivesByte(p.client, longTimeout) {
			t.Fatalf("the connection from %s to %s does not work", p.client.LocalAddr(), p.server.LocalAddr())
		}
	}
}

// checkCut checks that no client's data arrives by the time that the control connections have worked.
func checkCut(t *testing.T, pairs []tcpPair, controls ...tcpPair) {
	t.Helper()
	for _, p := range pairs {
		sendByte(t, p.client)
	}
	mustWork(t, controls...)

	wait := shortTimeout
	for _, p := range pairs {
		if receivesByte(p.server, wait) {
			t.Errorf("the connection from %s to %s has outlived its rule", p.client.LocalAddr(), p.server.LocalAddr())
		}
		wait = time.Millisecond
	}
}

// A TCP connection ends with its rule, although its packets look like those of the opposite direction.
func TestPolicyKeepsTheDirectionOfConnections(t *testing.T) {
	withAndWithoutFastPath(t, func(t *testing.T, fast bool) {
		// The servers are on either node, and in either subnet.
		l := newPolicyLab(t, fast, 5, 2)
		client, servers := l.workloads[0], l.workloads[1:]
		client.tags = []string{"client"}
		for _, server := range servers {
			server.tags = []string{"server"}
		}
		withoutBackends := func(_ int, n *plan.Network) { n.Services = nil }
		both, forward, reverse := allow(t, "* *"), allow(t, "tag:client tag:server"), allow(t, "tag:server tag:client")

		port := uint16(0)
		open := func(t *testing.T) (all []tcpPair) {
			const low, high = 7000, 61000
			for _, server := range servers {
				for family := range client.addrs {
					for _, ports := range [][2]uint16{{low, low}, {low, high}, {high, low}, {high, high}} {
						port++
						all = append(all, connectPair(t, client, server, family, ports[0]+port, ports[1]+port))
					}
				}
			}
			mustWork(t, all...)
			return all
		}
		checkReversed := func(t *testing.T, pairs []tcpPair) {
			l.apply(t, reverse)
			const controlPort = 9100 // an ephemeral one could be the source of a later connection, which is then spared
			var controls []tcpPair
			for _, server := range servers {
				controls = append(controls, connectPair(t, server, client, 0, 0, controlPort))
			}
			checkCut(t, pairs, controls...)
		}

		t.Run("reversed, with the backends of ingress ports", func(t *testing.T) {
			l.apply(t, both)
			checkReversed(t, open(t))
		})
		l.change = withoutBackends
		t.Run("reversed", func(t *testing.T) {
			l.apply(t, both)
			checkReversed(t, open(t))
		})
		t.Run("enforced after an audit", func(t *testing.T) {
			l.apply(t, &overlay.NetworkPolicy{Mode: overlay.PolicyAudit, Allow: reverse.Allow})
			checkReversed(t, open(t))
		})
		t.Run("narrowed to the connections' direction", func(t *testing.T) {
			l.apply(t, nil)
			older := open(t)
			l.apply(t, both)
			pairs := slices.Concat(older, open(t))
			l.apply(t, forward)
			mustWork(t, pairs...)
		})
		t.Run("beside a busy connection that is older than the policy", func(t *testing.T) {
			l.apply(t, nil)
			older := connectPair(t, client, servers[0], 0, 0, 8000)
			l.apply(t, both)
			mustWork(t, older, older)
			checkReversed(t, []tcpPair{connectPair(t, client, servers[0], 0, 0, 8000)})
		})
		t.Run("servers also connect from their listening ports", func(t *testing.T) {
			const connectsFirst, acceptsFirst, clientsPort = 9000, 9001, 9002
			var incoming, outgoing []tcpPair
			l.apply(t, both)
			for _, server := range servers {
				// The fast path has a verdict for the port before the second of these connections.
				outgoing = append(outgoing, connectPair(t, server, client, 0, connectsFirst, clientsPort))
				incoming = append(incoming, connectPair(t, client, server, 0, 0, connectsFirst), connectPair(t, client, server, 0, 0, acceptsFirst))
				outgoing = append(outgoing, connectPair(t, server, client, 0, acceptsFirst, clientsPort))
			}
			l.apply(t, reverse)
			checkCut(t, incoming, outgoing...)
		})
		t.Run("in a bridge network", func(t *testing.T) {
			l.change = func(node int, n *plan.Network) {
				n.Driver, n.Participants, n.Services, n.Remote = overlay.DriverBridge, policyNodes[node:node+1], nil, nil
			}
			servers = slices.DeleteFunc(slices.Clone(servers), func(p *party) bool { return p.node != client.node })
			l.apply(t, both)
			checkReversed(t, open(t))
		})
	})
}

// A node no longer judges the ports of a workload that has moved away.
func TestPolicyForgetsMovedListeners(t *testing.T) {
	l := newPolicyLab(t, false, 3, 1)
	client, server := l.workloads[0], l.workloads[2]
	l.change = func(_ int, n *plan.Network) { n.Services = nil }
	l.apply(t, allow(t, "* *"))
	connectPair(t, client, server, 0, 0, 9000)

	all := l.workloads
	l.workloads = all[:2]
	l.apply(t, l.network.Policy)
	server.node, server.endpoint.Namespace = 1, l.nodes[1].Workload(t, "moved")
	l.workloads, server.path = all, server.endpoint.Namespace.Path
	l.apply(t, l.network.Policy)
	mustWork(t, connectPair(t, server, client, 0, 9000, 7000))
}

// A VM's connection to a virtual IP may have the source port on which it has accepted the backend.
func TestPolicySparesGuestsThatConnectFromListeners(t *testing.T) {
	const listeningPort = 9000
	l := newGuestLab(t, 2)
	l.change = func(_ int, n *plan.Network) { n.Services = nil }
	l.apply(t, allow(t, "* *"))
	backends := []*party{l.backend, l.farBackend}
	var incoming []tcpPair
	for _, backend := range backends {
		incoming = append(incoming, connectPair(t, backend, l.guest, 0, 0, listeningPort))
	}

	l.apply(t, allow(t, "tag:admin tag:web"))
	l.nft(t, l.guest.node, "add table ip vips; add chain ip vips balance { type nat hook prerouting priority -100; }")
	var outgoing []tcpPair
	for i, backend := range backends {
		vip := netip.AddrFrom4([4]byte{10, 99, 0, byte(1 + i)})
		l.nft(t, l.guest.node, fmt.Sprintf("add rule ip vips balance ip daddr %s dnat to %s", vip, backend.addrs[0]))
		outgoing = append(outgoing, connectPairVia(t, l.guest, backend, 0, listeningPort, netip.AddrPortFrom(vip, 7000)))
	}
	checkCut(t, incoming, outgoing...)
}

// A workload that scans ports fills the set of dialed ones. That must not deny the connections of others.
func TestPolicyWithFullDialedSet(t *testing.T) {
	const capacity, listeningPort = 1 << 18, 9000
	l := newThreeTiers(t, false)
	l.change = func(_ int, n *plan.Network) { n.Services = nil }
	l.apply(t, allow(t, "* *"))
	connectPair(t, l.web, l.db, 0, 0, listeningPort)
	incoming := connectPair(t, l.web, l.db, 0, 0, listeningPort+1)

	scanner, err := inNetns(t, l.web2.path, func() (*net.IPConn, error) { return net.ListenIP("ip4:tcp", nil) })
	must(t, err)
	defer scanner.Close()
	syn := []byte{12: 5 << 4, 13: 0x02, 19: 0}
	for i := range capacity>>16 + 1 { // insertions can fail while the kernel resizes the set
		target := &net.IPAddr{IP: net.IP{10, 20, 0, byte(200 + i)}}
		ip(t, l.web2.path, "neigh", "add", target.String(), "lladdr", "02:00:00:00:00:ff", "dev", "eth0")
		for port := range 1 << 16 {
			binary.BigEndian.PutUint16(syn[2:], uint16(port))
			_, err := scanner.WriteToIP(syn, target)
			must(t, err)
		}
	}

	l.apply(t, allow(t, "tag:db tag:web"))
	checkCut(t, []tcpPair{incoming}, connectPair(t, l.db, l.web, 0, listeningPort, 7000))
	if listeners := l.nft(t, l.db.node, "list set bridge heddle-policy listeners4"); strings.Contains(listeners, fmt.Sprintf(". %d .", listeningPort)) {
		t.Errorf("the set of dialed ports did not overflow, so the test is ineffective:\n%s", listeners)
	}
}

// A busy connection keeps its entry in the set of dialed ports, because its port may accept the other end later.
func TestPolicyRefreshesDialedPorts(t *testing.T) {
	l := newThreeTiers(t, false)
	l.change = func(_ int, n *plan.Network) { n.Services = nil }
	l.apply(t, allow(t, "* *"))
	pair := connectPair(t, l.web, l.db, 0, 0, 7000)

	const set = " bridge heddle-policy dialed4"
	l.nft(t, l.web.node, fmt.Sprintf("flush set%s; add element%[1]s { %s . 7000 . %s expires 1h }", set, l.web.addrs[0], l.db.addrs[0]))
	mustWork(t, pair)
	if got := l.nft(t, l.web.node, "list set"+set); !regexp.MustCompile(`expires [56]d`).MatchString(got) {
		t.Errorf("the entry was not refreshed:\n%s", got)
	}
}

// A client cannot keep its connection by sending it through the gateway, which takes the segments for replies.
func TestPolicyCutsReroutedConnections(t *testing.T) {
	l := newThreeTiers(t, false)
	l.apply(t, allow(t, "* *"))
	pair := connectPair(t, l.web, l.db, 0, 0, 0)
	mustWork(t, pair)

	l.apply(t, allow(t, "tag:db tag:web"))
	ip(t, l.web.path, "route", "add", l.db.addrs[0].String(), "via", l.network.Subnets[0].Gateway.String())
	checkCut(t, []tcpPair{{client: pair.server, server: pair.client}}, connectPair(t, l.db, l.web2, 0, 0, 0))
}

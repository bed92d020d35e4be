package kernel

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// udpFlow is a pair of sockets with fixed ports.
type udpFlow struct{ client, server *net.UDPConn }

func (f udpFlow) String() string {
	return fmt.Sprintf("the flow from %s to %s", f.client.LocalAddr(), f.server.LocalAddr())
}

// udpFlows opens flows whose ports no earlier flow has used.
type udpFlows struct{ opened uint16 }

// open returns a flow to each server, in each family, for each combination of low and ephemeral ports.
func (u *udpFlows) open(t *testing.T, client *party, servers ...*party) (all []udpFlow) {
	t.Helper()
	const low, high = 7000, 40000
	for _, server := range servers {
		for family := range client.addrs {
			for _, ports := range [][2]uint16{{low, low}, {low, high}, {high, low}, {high, high}} {
				u.opened++
				all = append(all, udpFlow{
					client: listenUDP(t, client.path, netip.AddrPortFrom(client.addrs[family], ports[0]+u.opened)),
					server: listenUDP(t, server.path, netip.AddrPortFrom(server.addrs[family], ports[1]+u.opened)),
				})
			}
		}
	}
	mustExchange(t, all)
	mustExchange(t, all)
	return all
}

// withPorts returns the flows that keep selects by whether each end has an ephemeral port.
func withPorts(flows []udpFlow, keep func(client, server bool) bool) []udpFlow {
	isEphemeral := func(c *net.UDPConn) bool { return c.LocalAddr().(*net.UDPAddr).Port >= 32768 }
	return slices.DeleteFunc(flows, func(f udpFlow) bool { return !keep(isEphemeral(f.client), isEphemeral(f.server)) })
}

func sendDatagram(t *testing.T, from, to *net.UDPConn) {
	t.Helper()
	_, err := from.WriteTo([]byte("datagram"), to.LocalAddr())
	must(t, err)
}

func receivesDatagram(c *net.UDPConn, within time.Duration) bool {
	c.SetReadDeadline(time.Now().Add(within))
	_, err := c.Read(make([]byte, 10))
	return err == nil
}

func mustReply(t *testing.T, flows []udpFlow) {
	t.Helper()
	for _, f := range flows {
		if sendDatagram(t, f.server, f.client); !receivesDatagram(f.client, longTimeout) {
			t.Fatalf("%s: the server's datagram did not arrive", f)
		}
	}
}

func mustExchange(t *testing.T, flows []udpFlow) {
	t.Helper()
	for _, f := range flows {
		if sendDatagram(t, f.client, f.server); !receivesDatagram(f.server, longTimeout) {
			t.Fatalf("%s: the client's datagram did not arrive", f)
		}
	}
	mustReply(t, flows)
}

// checkClosed checks flows whose servers may now call their clients, but not the reverse. Each server
// first sends a late reply, which the policy allows as a call.
func checkClosed(t *testing.T, flows []udpFlow) {
	t.Helper()
	mustReply(t, flows)
	for _, f := range flows {
		sendDatagram(t, f.client, f.server)
	}
	mustReply(t, flows)

	wait := shortTimeout
	for _, f := range flows {
		if receivesDatagram(f.server, wait) {
			t.Errorf("%s has outlived its rule", f)
		}
		wait = time.Millisecond
	}
}

// The end that has opened a UDP flow stays its caller, even if the rules allow both directions.
func TestPolicyKeepsTheDirectionOfFlows(t *testing.T) {
	withAndWithoutFastPath(t, func(t *testing.T, fast bool) {
		// The servers are on either node, and in either subnet.
		l := newPolicyLab(t, fast, 5, 2)
		client, servers := l.workloads[0], l.workloads[1:]
		for _, server := range servers {
			server.tags = []string{"server"}
		}
		both, forward, reverse := allow(t, "* *"), allow(t, "tag:client tag:server"), allow(t, "tag:server tag:client")
		audit := func(p *overlay.NetworkPolicy) *overlay.NetworkPolicy {
			return &overlay.NetworkPolicy{Mode: overlay.PolicyAudit, Allow: p.Allow}
		}

		// The backends of ingress ports have their own routes.
		setBackends := func(clientIs, serversAre bool) {
			l.change = func(_ int, n *plan.Network) {
				switch {
				case !clientIs && !serversAre:
					n.Services = nil
				case !clientIs:
					n.Services = n.Services[1:]
				case !serversAre:
					n.Services = n.Services[:1]
				}
			}
		}

		var sockets udpFlows
		openUnder := func(t *testing.T, before, after *overlay.NetworkPolicy) []udpFlow {
			client.tags = []string{"client"}
			l.apply(t, before)
			flows := sockets.open(t, client, servers...)
			l.apply(t, after)
			return flows
		}

		for _, backends := range [][2]bool{{false, false}, {true, false}, {false, true}, {true, true}} {
			t.Run(fmt.Sprintf("reversed, with the backends client=%t servers=%t", backends[0], backends[1]), func(t *testing.T) {
				setBackends(backends[0], backends[1])
				flows := openUnder(t, both, reverse)
				checkClosed(t, flows)

				setBackends(false, false)
				l.apply(t, reverse)
				checkClosed(t, flows)
				for _, server := range servers {
					sockets.open(t, server, client)
				}
			})
		}

		t.Run("reversed from one direction", func(t *testing.T) { checkClosed(t, openUnder(t, forward, reverse)) })
		t.Run("reversed by way of an audit", func(t *testing.T) {
			flows := openUnder(t, forward, audit(reverse))
			mustExchange(t, flows)
			l.apply(t, reverse)
			checkClosed(t, flows)
		})
		t.Run("opened without a rule in an audit", func(t *testing.T) {
			checkClosed(t, withPorts(openUnder(t, audit(reverse), reverse), func(client, server bool) bool { return client && !server }))
		})
		t.Run("older than an audit", func(t *testing.T) {
			flows := withPorts(openUnder(t, nil, audit(forward)), func(client, server bool) bool { return client || !server })
			mustReply(t, flows)
			mustExchange(t, flows)
			l.apply(t, forward)
			mustExchange(t, flows)
		})
		t.Run("the client loses its tag", func(t *testing.T) {
			p := allow(t, "tag:client tag:server", "tag:server *")
			flows := openUnder(t, p, p)
			client.tags = nil
			l.apply(t, p)
			checkClosed(t, flows)
		})
		t.Run("narrowed to the flows' direction", func(t *testing.T) {
			flows := openUnder(t, both, forward)
			mustReply(t, flows)
			mustExchange(t, flows)
		})
		t.Run("allowed again", func(t *testing.T) {
			flows := openUnder(t, both, reverse)
			checkClosed(t, flows)
			l.apply(t, forward)
			mustExchange(t, flows)
		})
	})
}

// One socket can be the server of one workload and the client of another, and a denied datagram opens
// no flow.
func TestPolicyWithOneSocketInBothRoles(t *testing.T) {
	l := newPolicyLab(t, false, 5, 2)
	proxy, others := l.workloads[0], l.workloads[1:]
	proxy.tags = []string{"proxy"}
	l.change = func(_ int, n *plan.Network) { n.Services = nil }

	for i, client := range others {
		server := others[(i+1)%len(others)]
		for _, w := range others {
			w.tags = nil
		}
		client.tags, server.tags = []string{"client"}, []string{"server"}
		l.apply(t, allow(t, "tag:client tag:proxy", "tag:proxy tag:server"))

		socket := func(p *party) *net.UDPConn {
			return listenUDP(t, p.path, netip.AddrPortFrom(p.addrs[0], uint16(5060+i)))
		}
		in := udpFlow{client: socket(client), server: socket(proxy)}
		out := udpFlow{client: in.server, server: socket(server)}
		for _, f := range []udpFlow{in, out} {
			if sendDatagram(t, f.server, f.client); receivesDatagram(f.client, shortTimeout) {
				t.Errorf("%s: the server has sent first, and its datagram arrived", f)
			}
		}
		mustExchange(t, []udpFlow{in})
		mustExchange(t, []udpFlow{out})
	}
}

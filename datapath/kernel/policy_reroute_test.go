package kernel

import (
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/services"
)

// A node routes one or both directions of a connection between subnets, depending on which ends back
// an ingress port. When that changes, connection tracking may take either end for the caller.
func TestPolicyKeepsReroutedConnections(t *testing.T) {
	l := newPolicyLab(t, false, 4, 2)
	caller, callee := l.workloads[0], l.workloads[3]
	caller.tags, callee.tags = []string{"admin"}, []string{"web"}
	setBackends := func(byNode ...string) {
		l.change = func(node int, n *plan.Network) {
			n.Services = slices.DeleteFunc(n.Services, func(s *services.Service) bool { return !strings.Contains(byNode[node], s.Name) })
		}
		l.apply(t, allow(t, "tag:admin tag:web 7000/tcp"))
	}

	var listeners []*net.TCPListener
	for _, addr := range callee.addrs {
		at := net.TCPAddrFromAddrPort(netip.AddrPortFrom(addr, 7000))
		listener, err := inNetns(t, callee.path, func() (*net.TCPListener, error) { return net.ListenTCP("tcp", at) })
		must(t, err)
		defer listener.Close()
		listeners = append(listeners, listener)
	}

	// Each step lists the backends that the two nodes know of, because they learn of a change one by one.
	follow := func(steps ...[]string) {
		setBackends(steps[0]...)
		var streams [][2]streamEnd // the first end sends first
		for _, listener := range listeners {
			client, server := openStream(t, listener, caller)
			client2, server2 := openStream(t, listener, caller)
			streams = append(streams, [2]streamEnd{client, server}, [2]streamEnd{server2, client2})
		}

		for _, step := range steps[1:] {
			setBackends(step...)
			for i, ends := range streams {
				if err := exchangeBytes(ends[0], ends[1]); err != nil {
					t.Fatalf("connection %d, at the backends %q of %q: %v", i, step, steps, err)
				}
			}
		}
	}
	backends := []string{"", "w0", "w3", "w0 w3"}
	for _, old := range backends {
		for _, next := range backends {
			if old != next {
				follow([]string{old, old}, []string{next, old}, []string{next, next})
				follow([]string{old, old}, []string{old, next}, []string{next, next})
			}
		}
	}

	l.apply(t, allow(t, "tag:admin tag:web 80/tcp,80/udp"))
	check(t, try(caller, callee, true, 80, "tcp"), try(callee, caller, false, 80, "tcp", "udp"))
}

type streamEnd interface {
	Read([]byte) (int, error)
	Write([]byte) (int, error)
	SetDeadline(time.Time) error
}

// openStream returns both ends of a connection to the listener that has carried data each way.
func openStream(t *testing.T, listener *net.TCPListener, from *party) (*os.File, net.Conn) {
	t.Helper()
	client := attempt{from: from, proto: "tcp", to: listener.Addr().(*net.TCPAddr).AddrPort()}.connect(t)
	t.Cleanup(func() { client.Close() })

	must(t, listener.SetDeadline(time.Now().Add(30*time.Second)))
	server, err := listener.Accept()
	must(t, err)
	t.Cleanup(func() { server.Close() })

	must(t, exchangeBytes(client, server))
	return client, server
}

// exchangeBytes sends a byte from a to b, and then one back.
func exchangeBytes(a, b streamEnd) error {
	for _, ends := range [][2]streamEnd{{a, b}, {b, a}} {
		for _, end := range ends {
			if err := end.SetDeadline(time.Now().Add(30 * time.Second)); err != nil {
				return err
			}
		}
		if _, err := ends[0].Write([]byte{1}); err != nil {
			return err
		}
		if _, err := ends[1].Read(make([]byte, 1)); err != nil {
			return err
		}
	}
	return nil
}

package kernel

import (
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/hostinfo"
)

// initiationInterval is more than the 20 ms in which WireGuard ignores a peer's second initiation.
const initiationInterval = 50 * time.Millisecond

// crossingPath connects the first devices of two hosts through loopback sockets. It holds each initiation
// and each response until the other host has sent its own. It returns each host's endpoint for its peer.
func crossingPath(t *testing.T, s *encryptedLab) (endpoints [2]netip.AddrPort) {
	var forwarders, initiated, responded sync.WaitGroup
	t.Cleanup(forwarders.Wait) // after the sockets are closed

	var sockets [2]*net.UDPConn
	for i, n := range s.nodes {
		sockets[i] = listenUDP(t, hostPath(n.host), netip.MustParseAddrPort("127.0.0.1:0"))
		endpoints[i] = sockets[i].LocalAddr().(*net.UDPAddr).AddrPort()
	}

	device := netip.AddrPortFrom(endpoints[0].Addr(), s.config(0).WGPeers[0].Endpoint.Port())
	initiated.Add(len(sockets))
	responded.Add(len(sockets))
	for i, socket := range sockets {
		forwarders.Go(func() {
			b := make([]byte, 2048)
			for _, both := range []*sync.WaitGroup{&initiated, &responded} {
				n, _ := socket.Read(b) // if the socket is closed, the next read fails too
				both.Done()
				both.Wait()
				_, _ = sockets[1-i].WriteToUDPAddrPort(b[:n], device)
			}
			for n, err := socket.Read(b); err == nil; n, err = socket.Read(b) {
				_, _ = sockets[1-i].WriteToUDPAddrPort(b[:n], device)
			}
		})
	}
	return endpoints
}

// Both implementations stall when two initiations cross, show that in their counters, and recover when
// one end restarts the handshake.
func TestCrossedHandshakeIsRestarted(t *testing.T) {
	s := newEncrypted(t, newUnderlayHosts(t, 2))
	configs := []datapath.Config{s.config(0), s.config(1)}
	for i, endpoint := range crossingPath(t, s) {
		configs[i].WGPeers[0].Endpoint = endpoint
		s.apply(t, i, configs[i])
	}

	session := func(i int) hostinfo.Session {
		sessions, err := s.nodes[i].Sessions(datapathtest.Tunnels.NS())
		must(t, err)
		for _, session := range sessions {
			if session.Link == s.nodes[i].o.Tunnel(0) {
				return session
			}
		}
		t.Fatalf("host %d has no peer on its first device: %+v", i, sessions)
		return hostinfo.Session{}
	}
	waitFor(t, "both initiations", func() bool { return session(0).Received > 0 && session(1).Received > 0 })

	time.Sleep(initiationInterval)
	if a, b := session(0), session(1); !a.Handshake.IsZero() || !b.Handshake.IsZero() {
		t.Fatalf("the initiations have not crossed: %+v and %+v", a, b)
	}

	n, c := s.nodes[0], configs[0]
	select {
	case <-n.HandshakesBegun():
	default:
		t.Error("the new handshakes were not signaled")
	}

	must(t, n.RestartHandshake(c.WGPeers[0].ID()))
	s.checkTraffic(t, 0, 1)
	if ops := n.pendingOps(t, &c); len(ops) > 0 {
		t.Errorf("the restart has changed the peer: %v", ops)
	}

	before := session(0)
	must(t, n.RestartHandshake(c.WGPeers[0].ID()))
	if after := session(0); before.Handshake.IsZero() || !after.Handshake.Equal(before.Handshake) {
		t.Errorf("an established session was restarted: %+v, then %+v", before, after)
	}
}

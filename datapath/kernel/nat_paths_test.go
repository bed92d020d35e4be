package kernel

import (
	"bytes"
	"crypto/ed25519"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/handshakes"
	"github.com/heddle-net/heddle/overlay/agent/natpath"
)

// relayedLab is two hosts whose WireGuard endpoints natpath controls, with a relay in memory. The
// second host counts as NATed.
type relayedLab struct {
	*encryptedLab
	ids      [2]overlay.NodeID
	paths    [2]*natpath.Paths
	loopback [2]netip.AddrPort // each host's relayed endpoint on its first device
	relayed  atomic.Int64      // WireGuard packets
	foreign  atomic.Bool       // the relay has seen a packet that WireGuard did not send
}

func candidate6(i int) netip.Addr {
	return netip.AddrFrom16([16]byte{0: 0xfd, 1: 0x99, 15: byte(i + 1)})
}

func startRelayed(t *testing.T) *relayedLab {
	s := &relayedLab{encryptedLab: startEncrypted(t, newUnderlayHosts(t, 2))}
	ports := [2]uint16{5379, 5380}
	state, records := &overlay.ClusterState{Nodes: map[overlay.NodeID]overlay.Node{}}, map[overlay.NodeID]overlay.NodeRecord{}
	var keys [2]ed25519.PrivateKey
	for i := range s.ids {
		id := overlay.NewID[overlay.NodeID]([16]byte{byte(i + 1)})
		s.ids[i], keys[i] = id, ed25519.NewKeyFromSeed(bytes.Repeat([]byte{byte(i)}, ed25519.SeedSize))
		control := netip.AddrPortFrom([]netip.Addr{vtep(0), overlay.RelayedAddr(id)}[i], 5377)
		state.Nodes[id] = overlay.Node{ID: id, Key: keys[i].Public().(ed25519.PublicKey), Control: control}
		records[id] = overlay.NodeRecord{
			Control: control, DataPath4: vtep(i),
			WireGuard: &overlay.WireGuard{Tunnels: [2]overlay.Tunnel{{Port: ports[0]}, {Port: ports[1]}}},
		}
	}
	var deliveries sync.WaitGroup
	t.Cleanup(deliveries.Wait)
	for i, n := range s.nodes {
		ip(t, hostPath(n.host), "addr", "add", candidate6(i).String()+"/64", "dev", "eth0", "nodad")
		s.paths[i] = natpath.New(natpath.Config{
			Self: s.ids[i], Key: keys[i], Ports: ports, Log: slog.New(slog.DiscardHandler),
			State:      func() *overlay.ClusterState { return state },
			LocalAddrs: func() []netip.Addr { return []netip.Addr{vtep(i), candidate6(i)} },
			SetEndpoints: func(device int, choose func(datapath.WGSession) datapath.WGMove) error {
				return n.SetEndpoints(datapathtest.Tunnels.NS(), n.o.Tunnel(device), func(p datapath.WGSession) datapath.WGMove {
					p.Address = overlay.InnerAddr("", s.ids[1-i])
					return choose(p)
				})
			},
			Handshakes: &handshakes.Watcher{
				Kernel: n, NS: datapathtest.Tunnels.NS(), RoundTrip: func() time.Duration { return 0 }, Log: slog.New(slog.DiscardHandler),
			},
			RelayPacket: func(_ overlay.NodeID, device int, b []byte) {
				s.relayed.Add(1)
				if string(b) == canary {
					s.foreign.Store(true)
				}
				s.paths[1-i].ReceivePacket(s.ids[i], device, b)
			},
			RelayMessage: func(_ overlay.NodeID, b []byte) {
				b = bytes.Clone(b)
				deliveries.Go(func() { s.paths[1-i].ReceiveMessage(b) })
			},
		})
		t.Cleanup(s.paths[i].Close)
	}
	for i, n := range s.nodes {
		mustInNetns(t, hostPath(n.host), func() error { // the sockets are opened in this namespace
			s.paths[i].StateChanged()
			s.loopback[i] = s.paths[i].SetPeers(s.ids[1-i:2-i], records, nil)[s.ids[1-i]][0]
			return nil
		})
	}
	return s
}

// allowOnly drops the UDP packets between the hosts, except for those of one family: "ipv4", "ipv6"
// or "".
func (s *relayedLab) allowOnly(t *testing.T, family string) {
	rules := []string{"add table inet cut", "add chain inet cut in { type filter hook input priority 0; }", "flush chain inet cut in"}
	if family != "" {
		rules = append(rules, "add rule inet cut in meta nfproto "+family+" accept")
	}
	run(t, hostPath(s.nodes[1].host), "nft", strings.Join(append(rules, "add rule inet cut in iifname eth0 meta l4proto udp drop"), "; "))
}

// endpoint returns the address to which host i's first device sends.
func (s *relayedLab) endpoint(t *testing.T, i int) (at netip.AddrPort) {
	must(t, s.nodes[i].SetEndpoints(datapathtest.Tunnels.NS(), s.nodes[i].o.Tunnel(0), func(p datapath.WGSession) datapath.WGMove {
		at = p.Endpoint
		return datapath.WGMove{}
	}))
	return at
}

// WireGuard's traffic moves between the relay and direct paths of both families. The probes must
// work with either implementation, although they use its ports.
func TestRelayedAndDirectPaths(t *testing.T) {
	t.Parallel() // the only parallel test with WireGuard, whose control sockets are outside the namespaces
	s := startRelayed(t)
	f := s.stream(t, 0, 1, 20*time.Millisecond)
	// Hole punching pauses for up to 65 s between attempts.
	await := func(what string, holds func() bool) {
		t.Helper()
		for end := time.Now().Add(2 * time.Minute); !holds(); time.Sleep(20 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("timed out waiting for %s; the endpoints are %v and %v", what, s.endpoint(t, 0), s.endpoint(t, 1))
			}
		}
	}
	for _, family := range []string{"ipv4", "", "ipv6"} {
		s.allowOnly(t, family)
		for i := range s.nodes {
			want := map[string]netip.AddrPort{
				"ipv4": netip.AddrPortFrom(vtep(1-i), 5379), "ipv6": netip.AddrPortFrom(candidate6(1-i), 5379), "": s.loopback[i],
			}[family]
			await("the endpoint "+want.String(), func() bool {
				status := []overlay.PeerStatus{{Node: s.ids[1-i]}}
				s.paths[i].Describe(status)
				path := status[0].Path
				return s.endpoint(t, i) == want && path.RTT > 0 && (path.Addr == want || family == "" && path.Kind == overlay.PathRelayed)
			})
		}
		if family == "" {
			stranger := listenUDP(t, hostPath(s.nodes[0].host), netip.MustParseAddrPort("127.0.0.1:0"))
			_, err := stranger.WriteToUDP([]byte(canary), net.UDPAddrFromAddrPort(s.loopback[0]))
			must(t, err)
		}
		await("traffic on that path", func() bool {
			got, relayed := f.got.Load(), s.relayed.Load()
			await("traffic", func() bool { return f.got.Load() > got+10 })
			return (s.relayed.Load() > relayed) == (family == "")
		})
	}
	if s.foreign.Load() {
		t.Error("a packet from another local socket was relayed")
	}
}

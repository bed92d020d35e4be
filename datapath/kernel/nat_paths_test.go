package kernel

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
	"github.com/heddle-net/heddle/overlay/paths/punch"
	"github.com/heddle-net/heddle/overlay/paths/relay"
	"github.com/heddle-net/heddle/overlay/paths/tunnel"
	"github.com/heddle-net/heddle/overlay/plan"
)

// relayedLab is two hosts whose WireGuard endpoints package tunnel controls, with a relay in memory. The
// second host counts as NATed.
type relayedLab struct {
	*encryptedLab
	ids      [2]overlay.NodeID
	tunnels  [2]*tunnel.Tunnels
	states   [2]pair.State
	events   [2]chan pair.Event
	status   [2]atomic.Value   // overlay.PeerPath
	loopback [2]netip.AddrPort // each host's relayed endpoint on its first device
	relayed  atomic.Int64      // WireGuard packets
	foreign  atomic.Bool       // the relay has seen a packet that WireGuard did not send
}

func candidate6(i int) netip.Addr {
	return netip.AddrFrom16([16]byte{0: 0xfd, 1: 0x99, 15: byte(i + 1)})
}

func startRelayed(t *testing.T) *relayedLab {
	s := &relayedLab{encryptedLab: startEncrypted(t, newUnderlayHosts(t, 2)).withFastPath(t)}
	ports := [2]uint16{5379, 5380}
	state, records := &overlay.ClusterState{Nodes: map[overlay.NodeID]overlay.Node{}}, map[overlay.NodeID]overlay.NodeRecord{}
	var keys [2]ed25519.PrivateKey
	for i := range s.ids {
		id := overlay.NewID[overlay.NodeID]([16]byte{byte(i + 1)})
		s.ids[i], keys[i] = id, ed25519.NewKeyFromSeed(bytes.Repeat([]byte{byte(i)}, ed25519.SeedSize))
		control := netip.AddrPortFrom([]netip.Addr{vtep(0), overlay.RelayedAddr(id)}[i], 5377)
		state.Nodes[id] = overlay.Node{ID: id, Key: keys[i].Public().(ed25519.PublicKey), Control: control}
		records[id] = overlay.NodeRecord{
			Node: id, Control: control, DataPath4: vtep(i),
			WireGuard: &overlay.WireGuard{Tunnels: [2]overlay.Tunnel{{Port: ports[0]}, {Port: ports[1]}}},
		}
	}
	var drivers sync.WaitGroup
	t.Cleanup(drivers.Wait)
	for i, n := range s.nodes {
		ip(t, hostPath(n.host), "addr", "add", candidate6(i).String()+"/64", "dev", "eth0", "nodad")
		s.states[i].Self, s.states[i].Peer = records[s.ids[i]], records[s.ids[1-i]]
		s.events[i] = make(chan pair.Event, 1024)
		s.tunnels[i] = tunnel.New(tunnel.Config{
			Host: tunnel.Host{
				Kernel: labDevices{Kernel: n, link: n.o.Tunnel, peer: s.ids[1-i]}, Sockets: tunnel.LinuxSockets{},
				Key: keys[i], Ports: ports, Addrs: func() []netip.Addr { return []netip.Addr{vtep(i), candidate6(i)} },
			},
			Self: s.ids[i], Log: slog.New(slog.DiscardHandler),
			NodeKey:   func(id overlay.NodeID) (ed25519.PublicKey, bool) { return state.Nodes[id].Key, true },
			RoundTrip: func() time.Duration { return 0 },
			Observe:   func(_ overlay.NodeID, e pair.Event) { s.events[i] <- e },
			Relay: func(_ overlay.NodeID, service relay.Service, b []byte) bool {
				if service != relay.Paths {
					s.relayed.Add(1)
				}
				if string(b) == canary {
					s.foreign.Store(true)
				}
				s.tunnels[1-i].ReceiveRelayed(s.ids[i], service, b)
				return true
			},
		})
		t.Cleanup(s.tunnels[i].Close)
	}
	for i, n := range s.nodes {
		mustInNetns(t, hostPath(n.host), func() error { // the sockets are opened in this namespace
			s.loopback[i] = s.tunnels[i].SetPeers(s.ids[1-i:2-i], records, nil)[s.ids[1-i]][0]
			return nil
		})
		drivers.Go(func() { s.drive(t.Context(), i) })
	}
	return s
}

// labDevices translates the planner's names and addresses to the lab's.
type labDevices struct {
	tunnel.Kernel
	link func(device int) string
	peer overlay.NodeID
}

func (labDevices) Sessions(datapath.NS) ([]hostinfo.Session, error) { return nil, nil }
func (labDevices) OpenNamespace(datapath.NS) (*os.File, error)      { return nil, os.ErrNotExist }

func (d labDevices) SetEndpoints(_ datapath.NS, link string, choose func(datapath.WGSession) datapath.WGMove) error {
	device, _ := plan.DeviceIndex(link)
	return d.Kernel.SetEndpoints(datapathtest.Tunnels.NS(), d.link(device), func(p datapath.WGSession) datapath.WGMove {
		p.Address = overlay.InnerAddr("", d.peer)
		return choose(p)
	})
}

// drive steps host i's state, as package paths does.
func (s *relayedLab) drive(ctx context.Context, i int) {
	state, tunnels := &s.states[i], s.tunnels[i]
	own := pair.TunnelTick{{Local: tunnels.LocalAddrs(0)}, {Local: tunnels.LocalAddrs(1)}}
	ticks := time.Tick(punch.TickInterval)
	for event := <-s.events[i]; ctx.Err() == nil; {
		for _, action := range state.Step(time.Now(), event) {
			switch a := action.(type) {
			case pair.Transmit:
				tunnels.Transmit(a.Packet)
			case pair.UseEndpoint:
				tunnels.UseEndpoint(state.Peer.Node, a)
			}
		}
		s.status[i].Store(state.TunnelStatus())

		select {
		case event = <-s.events[i]:
		case <-ticks:
			event = own
		}
	}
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
				path, _ := s.status[i].Load().(overlay.PeerPath)
				return s.endpoint(t, i) == want && path.RTT > 0 && (path.Addr == want || family == "" && path.Kind == overlay.PathRelayed)
			})
		}
		if family == "" {
			stranger := listenUDP(t, hostPath(s.nodes[0].host), netip.MustParseAddrPort("127.0.0.1:0"))
			_, err := stranger.WriteToUDP([]byte(canary), net.UDPAddrFromAddrPort(s.loopback[0]))
			must(t, err)
		}
		check := s.expectBypass(t)
		await("traffic on that path", func() bool {
			got, relayed := f.got.Load(), s.relayed.Load()
			await("traffic", func() bool { return f.got.Load() > got+10 })
			return (s.relayed.Load() > relayed) == (family == "")
		})
		check()
	}
	if s.foreign.Load() {
		t.Error("a packet from another local socket was relayed")
	}
}

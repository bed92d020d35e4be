package kernel

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/lb"
	"github.com/heddle-net/heddle/datapath/lb/socketlb"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// anyPortVIP forwards all ports to the given workloads, except frontPort, which goes to workload 2.
func anyPortVIP(n int, seats ...int) *datapath.VIP {
	var backends []netip.AddrPort
	for _, b := range backendAddrs(seats...) {
		backends = append(backends, netip.AddrPortFrom(b.Addr(), 0))
	}
	v := newVIP(n, 2)
	return datapath.NewVIP(v.Service, v.Addrs, append(v.Ports,
		datapath.VIPPort{Proto: "tcp", Backends: backends}, datapath.VIPPort{Proto: "udp", Backends: backends}))
}

// eachFlow calls f for TCP and UDP over IPv4 and IPv6.
func eachFlow(f func(proto string, ipv6 bool)) {
	for _, proto := range []string{"tcp", "udp"} {
		f(proto, false)
		f(proto, true)
	}
}

func TestVIPForwardsAllPorts(t *testing.T) {
	withEachBalancer(t, func(t *testing.T, s *segment) {
		s.serve(t, 1)
		s.serve(t, 2)
		was := []*datapath.VIP{anyPortVIP(100, 1)}
		s.setVIPs(t, nil, was)
		var open []net.Conn
		eachFlow(func(proto string, ipv6 bool) {
			if got, err := s.request(t, proto, segmentAddr(100, ipv6), frontPort); !strings.HasPrefix(got, "2 ") {
				t.Errorf("%s, IPv6 %v: unexpected reply from the port with its own entry: %q, %v", proto, ipv6, got, err)
			}
			c, err := s.dial(t, proto, segmentAddr(100, ipv6), backendPort)
			must(t, err)
			t.Cleanup(func() { c.Close() })
			if want := netip.AddrPortFrom(segmentAddr(100, ipv6), backendPort).String(); c.RemoteAddr().String() != want {
				t.Errorf("the peer is %s, want %s", c.RemoteAddr(), want)
			}
			if got, err := roundTrip(c); !strings.HasPrefix(got, "1 ") {
				t.Errorf("%s, IPv6 %v: unexpected reply from another port: %q, %v", proto, ipv6, got, err)
			}
			open = append(open, c)
		})
		for _, now := range [][]*datapath.VIP{{anyPortVIP(100, 0, 1, 2)}, {anyPortVIP(100, 1)}} {
			s.setVIPs(t, was, now)
			was = now
		}
		for _, c := range open {
			if got, err := roundTrip(c); !strings.HasPrefix(got, "1 ") {
				t.Errorf("the flow to %s broke after other backends changed: %q, %v", c.RemoteAddr(), got, err)
			}
		}
		s.setVIPs(t, was, []*datapath.VIP{anyPortVIP(100, 2)})
		for _, c := range open {
			if got, _ := roundTrip(c); strings.HasPrefix(got, "1 ") {
				t.Errorf("the flow to %s still reaches the removed backend", c.RemoteAddr())
			}
		}
		if rules := s.rules(t); !strings.Contains(rules, "th dport & 0") {
			t.Errorf("nft does not list the rules for all ports:\n%s", rules)
		}
	})
}

// balanceWithSockets runs the balancer for one namespace as the daemon does.
func (s *segment) balanceWithSockets(t *testing.T, b datapath.Balancer) {
	l := lb.New(lbKernel{s.Kernel}, socketlb.New(s.Kernel, newPinDir(t)),
		lb.Config{Sweep: time.Hour}, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- l.Run(ctx) }()
	t.Cleanup(func() { cancel(); <-done })
	l.Set([]datapath.Balancer{b})
	must(t, errors.Join(l.Wait(ctx, b.NS), l.FallbackReason()))
}

// A workload gets rules for TCP when it starts to route, whichever of the interface and the setting
// comes last, and not before.
func TestVIPsForForwardedTraffic(t *testing.T) {
	for _, masquerade := range []bool{true, false} {
		t.Run(fmt.Sprint("masquerade ", masquerade), func(t *testing.T) {
			s := newSegment(t, newHost(t), 2)
			s.serve(t, 1)
			must(t, s.lab.Make("inner", func() error { return nil }))
			router, inner := s.ns[0].Path, s.lab.Path("inner")
			forward := func(value sysctl.Setting) {
				mustInNetns(t, router, func() error {
					return sysctl.Write([]sysctl.Setting{"net/ipv4/ip_forward=" + value, "net/ipv6/conf/all/forwarding=" + value})
				})
			}
			link := func() {
				// A link-local address that is still tentative would delay neighbour discovery.
				ip(t, router, "addr", "add", "fe80::9/64", "dev", "eth0", "nodad")
				ip(t, router, "link", "add", "in0", "up", "type", "veth", "peer", "name", "eth0", "netns", inner)
				ip(t, router, "addr", "add", "fe80::9/64", "dev", "in0", "nodad")
				ip(t, inner, "link", "set", "eth0", "up")
				for _, net := range [][2]string{{"10.8.0.", "/24"}, {"fd08::", "/64"}} {
					ip(t, router, "addr", "add", net[0]+"1"+net[1], "dev", "in0", "nodad")
					ip(t, inner, "addr", "add", net[0]+"2"+net[1], "dev", "eth0", "nodad")
					ip(t, inner, "route", "add", "default", "via", net[0]+"1")
				}
			}
			first, last := func() { forward("1") }, link
			clients := map[bool]string{false: segmentAddr(0, false).String(), true: segmentAddr(0, true).String()}
			forward("0")
			if masquerade {
				run(t, router, "nft", "add table inet own; add chain inet own out { type nat hook postrouting priority 100; }; add rule inet own out iifname in0 masquerade")
			} else {
				first, last = last, first
				clients = map[bool]string{false: "10.8.0.2", true: "fd08::2"}
				for ipv6, client := range clients {
					ip(t, s.ns[1].Path, "route", "add", client, "via", segmentAddr(0, ipv6).String())
				}
			}
			first()
			vips := []*datapath.VIP{newVIP(100, 1), anyPortVIP(101, 1)}
			s.balanceWithSockets(t, datapath.Balancer{NS: s.ns[0], Networks: []datapath.NetworkVIPs{{Network: "blue", VIPs: vips}}})
			if !s.hasVIPs(t, s.ns[0], datapath.WithoutTCP(vips)) {
				t.Errorf("a workload that does not route has rules for TCP:\n%s", s.rules(t))
			}
			last()
			for begin := time.Now(); !s.hasVIPs(t, s.ns[0], vips); time.Sleep(10 * time.Millisecond) {
				if time.Since(begin) > 30*time.Second {
					t.Fatalf("a workload that routes has no rules for TCP:\n%s", s.rules(t))
				}
			}
			behind := &segment{host: s.host, ns: []datapath.NS{{Path: inner}}}
			eachFlow(func(proto string, ipv6 bool) {
				for n, port := range map[int]uint16{100: frontPort, 101: backendPort} {
					if got, err := behind.request(t, proto, segmentAddr(n, ipv6), port); got != "1 "+clients[ipv6] {
						t.Errorf("%s to %s: %q, %v; want client %s", proto, segmentAddr(n, ipv6), got, err, clients[ipv6])
					}
				}
				if _, err := behind.request(t, proto, segmentAddr(100, ipv6), 81); !errors.Is(err, unix.ECONNREFUSED) {
					t.Errorf("%s to a closed port of %s: got %v, want it refused", proto, segmentAddr(100, ipv6), err)
				}
			})
		})
	}
}

// Without socket-level balancing, the workload's own NAT rules see the virtual IP.
func TestPerPacketBalancing(t *testing.T) {
	s := newSegment(t, newHost(t), 2)
	s.serve(t, 0) // the proxy
	s.serve(t, 1)
	for _, rule := range []string{
		"add table inet proxy", "add chain inet proxy out { type nat hook output priority -100; }",
		fmt.Sprintf("add rule inet proxy out ip daddr %s tcp dport 80 dnat ip to %s:%d", segmentAddr(100, false), segmentAddr(0, false), backendPort),
	} {
		run(t, s.ns[0].Path, "nft", rule)
	}
	s.balanceWithSockets(t, datapath.Balancer{
		NS: s.ns[0], PerPacket: true,
		Networks: []datapath.NetworkVIPs{{Network: "blue", VIPs: []*datapath.VIP{newVIP(100, 1), newVIP(101, 1)}}},
	})
	for n, want := range map[int]string{100: "0 ", 101: "1 "} {
		if got, err := s.request(t, "tcp", segmentAddr(n, false), frontPort); !strings.HasPrefix(got, want) {
			t.Errorf("%s: %q, %v; want workload %s", segmentAddr(n, false), got, err, want)
		}
	}
}

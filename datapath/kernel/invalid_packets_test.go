package kernel

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/arp"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
	"github.com/heddle-net/heddle/internal/testenv"
)

const rst = 1 << 2 // in TCP's flags (RFC 9293)

const flagFIN, flagSYN, flagACK = 1 << 0, 1 << 1, 1 << 4 // TCP flags (RFC 9293)

// tcpSegment returns a TCP segment without options.
func tcpSegment(from, to netip.AddrPort, seq, ack uint32, flags byte) []byte {
	b := make([]byte, 20)
	binary.BigEndian.PutUint16(b, from.Port())
	binary.BigEndian.PutUint16(b[2:], to.Port())
	binary.BigEndian.PutUint32(b[4:], seq)
	binary.BigEndian.PutUint32(b[8:], ack)
	b[12], b[13] = 5<<4, flags // length in words
	binary.BigEndian.PutUint16(b[14:], 1024)
	binary.BigEndian.PutUint16(b[16:], arp.TransportChecksum(from.Addr(), to.Addr(), unix.IPPROTO_TCP, b))
	return b
}

// sendIP sends the payload of an IP packet from a namespace.
func sendIP(t testing.TB, path, proto string, from, to netip.Addr, b []byte) {
	t.Helper()
	family := map[bool]string{true: "ip4:", false: "ip6:"}[to.Is4()]
	c, err := inNetns(t, path, func() (*net.IPConn, error) {
		return net.DialIP(family+proto, &net.IPAddr{IP: from.AsSlice()}, &net.IPAddr{IP: to.AsSlice()})
	})
	must(t, err)
	defer c.Close()
	_, err = c.Write(b)
	must(t, err)
}

// A packet that belongs to no connection is not masqueraded, so it must not leave its network.
func TestInvalidPacketsStayInNetwork(t *testing.T) {
	n, client, w1, _ := newPublishingNode(t)
	n.publish(t)
	const echoReply4, echoReply6 = "\x00\x00\xff\xff\x00\x00\x00\x00", "\x81\x00\x00\x00\x00\x01\x00\x01"
	e := n.o.Endpoints[0]
	for _, tt := range []struct{ own, client, host netip.Addr }{
		{e.IPv4(), vtep(1), vtep(0)},
		{e.IPv6(), netip.MustParseAddr("2001:db8::2"), netip.MustParseAddr("2001:db8::1")},
	} {
		frames := capture(t, client, "eth0")
		for _, to := range []netip.Addr{tt.client, tt.host} {
			reset := tcpSegment(netip.AddrPortFrom(tt.own, 5000), netip.AddrPortFrom(to, 5000), 1, 1, rst)
			late := tcpSegment(netip.AddrPortFrom(tt.own, 5001), netip.AddrPortFrom(to, 5001), 1, 0, 0)
			sendIP(t, w1.Path, "tcp", tt.own, to, reset)
			sendIP(t, w1.Path, "tcp", tt.own, to, late)
			if to.Is4() {
				sendIP(t, w1.Path, "icmp", tt.own, to, []byte(echoReply4))
			} else {
				sendIP(t, w1.Path, "ipv6-icmp", tt.own, to, []byte(echoReply6))
			}
		}
		c := listenUDP(t, w1.Path, netip.AddrPortFrom(tt.own, 0))
		_, err := c.WriteToUDPAddrPort([]byte(canary), netip.AddrPortFrom(tt.client, testPort))
		must(t, err)
		var seen [][]byte
		waitFor(t, "the marker datagram", func() bool {
			seen = append(seen, frames()...)
			return bytes.Contains(bytes.Join(seen, nil), []byte(canary))
		})
		for _, f := range seen {
			if bytes.Contains(f, tt.own.AsSlice()) || bytes.Contains(f, []byte{169, 254, 128}) {
				t.Errorf("a frame on the host's segment has an internal address: % x", f)
			}
		}
	}
}

// An out-of-window segment does not reset a workload's connection, just as it would not reset the
// host's.
func TestStraySegmentsResetNoConnection(t *testing.T) {
	n, client, w1, _ := newPublishingNode(t)
	n.publish(t, datapathtest.Published{Proto: "tcp", Port: 8080, Target: 80, Endpoints: []int{1}})
	serveIdentity(t, client, "client", testPort)
	serveIdentity(t, hostPath(n.host), "host", 7001)
	for _, tt := range []struct{ what, from, to string }{
		{"from the host", hostPath(n.host), "10.99.0.2:7000"},
		{"from the host, IPv6", hostPath(n.host), "[2001:db8::2]:7000"},
		{"from a workload", w1.Path, "10.99.0.2:7000"},
		{"from a workload, IPv6", w1.Path, "[2001:db8::2]:7000"},
		{"to the host", client, "10.99.0.1:7001"},
		{"to a published port", client, "10.99.0.1:8080"},
		{"to a published port, IPv6", client, "[2001:db8::1]:8080"},
	} {
		t.Run(tt.what, func(t *testing.T) {
			frames := capture(t, client, "eth0")
			a, err := dialFrom(t, tt.from, "tcp", tt.to)
			must(t, err)
			_, _, err = a.request()
			must(t, err)
			var last sentSegment
			waitFor(t, "a segment from the host", func() bool {
				for _, f := range frames() {
					if s, ok := parseSegment(f); ok && s.to.Addr() != vtep(0) && s.to.Addr() != netip.MustParseAddr("2001:db8::1") {
						last = s
					}
				}
				return last.to.IsValid()
			})
			const window = 1 << 28 // larger than any real window
			for name, stray := range map[string]struct {
				seq, ack uint32 // offsets from the expected values
				flags    byte
			}{
				"late":          {1<<32 - window, 0, flagACK},
				"early":         {window, 0, flagACK},
				"future ACK":    {0, window, flagACK},
				"late FIN":      {1<<32 - window, 0, flagACK | flagFIN},
				"early FIN":     {window, 0, flagACK | flagFIN},
				"late RST":      {1<<32 - window, 0, rst},
				"early RST":     {window, 0, rst},
				"in-window RST": {1, 0, rst},
				"SYN":           {1, 0, flagSYN},
				"without flags": {0, 0, 0},
			} {
				sendIP(t, client, "tcp", last.to.Addr(), last.from.Addr(), tcpSegment(last.to, last.from, last.ack+stray.seq, last.next+stray.ack, stray.flags))
				time.Sleep(20 * time.Millisecond) // long enough for a reply
				if _, _, err := a.request(); err != nil {
					t.Fatalf("stray segment %q ended the connection: %v", name, err)
				}
				for _, f := range frames() {
					if s, ok := parseSegment(f); ok && s.from == last.from {
						last = s
					}
				}
			}
		})
	}
}

// sentSegment is a captured TCP segment.
type sentSegment struct {
	from, to  netip.AddrPort
	ack, next uint32 // the sequence numbers that its sender expects and sends next
}

func parseSegment(f []byte) (s sentSegment, ok bool) {
	const ethernet = 14
	if len(f) < ethernet+40 {
		return s, false
	}
	ip, at, size, proto := f[ethernet:], 12, 4, f[ethernet+9]
	header, total := 20, int(binary.BigEndian.Uint16(ip[2:]))
	if ip[0]>>4 == 6 {
		at, size, proto, header = 8, 16, ip[6], 40
		total = header + int(binary.BigEndian.Uint16(ip[4:]))
	}
	if proto != unix.IPPROTO_TCP || len(ip) < header+20 {
		return s, false
	}
	tcp := ip[header:]
	from, _ := netip.AddrFromSlice(ip[at:][:size])
	to, _ := netip.AddrFromSlice(ip[at+size:][:size])
	s.from = netip.AddrPortFrom(from, binary.BigEndian.Uint16(tcp))
	s.to = netip.AddrPortFrom(to, binary.BigEndian.Uint16(tcp[2:]))
	s.ack = binary.BigEndian.Uint32(tcp[8:])
	s.next = binary.BigEndian.Uint32(tcp[4:]) + uint32(total-header-int(tcp[12]>>4)*4)
	return s, true
}

// Other hosts on the segment cannot reach ports on the host's loopback addresses.
func TestLoopbackIsUnreachableFromOtherHosts(t *testing.T) {
	n, client, _, _ := newPublishingNode(t)
	n.publish(t, datapathtest.Published{Proto: "tcp", Port: 8080, Target: 80, Endpoints: []int{1}},
		datapathtest.Published{Proto: "udp", At: netip.MustParseAddr("127.0.0.1"), Port: 8081, Target: 80, Endpoints: []int{1}})
	mustInNetns(t, client, func() error { return sysctl.Write([]sysctl.Setting{"net/ipv4/conf/all/route_localnet=1"}) })
	ip(t, client, "addr", "del", "127.0.0.1/8", "dev", "lo")
	ip(t, client, "route", "add", "127.0.0.0/8", "via", "10.99.0.1", "src", "10.99.0.2")
	reached := func(proto string, port int, timeout time.Duration) bool {
		name, _, err := requestWithin(t, timeout, client, proto, fmt.Sprintf("127.0.0.1:%d", port))
		return err == nil && name == "w1"
	}
	if name, _, err := requestFrom(t, hostPath(n.host), "udp", "127.0.0.1:8081"); err != nil || name != "w1" {
		t.Errorf("request from the host itself: got %q, %v", name, err)
	}
	for proto, port := range map[string]int{"tcp": 8080, "udp": 8081} {
		if reached(proto, port, time.Second) {
			t.Errorf("127.0.0.1:%d is reachable from the segment over %s", port, proto)
		}
	}
	n.stop() // prevent repairs
	run(t, hostPath(n.host), "nft", "delete", "table", "inet", "heddle-localnet")
	if !reached("tcp", 8080, testenv.Timeout) {
		t.Error("the port is unreachable without the guard too, so the test is ineffective")
	}
}

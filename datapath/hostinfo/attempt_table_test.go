package hostinfo

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/afpacket"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/testenv"
)

var (
	epoch     = time.Unix(1000, 0)
	ownAddr   = netip.MustParseAddr("10.0.0.2")
	theServer = netip.MustParseAddrPort("10.0.0.9:80")
)

func second(s float64) time.Time { return epoch.Add(time.Duration(s * float64(time.Second))) }

// seen returns a packet of the connection from port 40000 to theServer.
func seen(s step, at float64, edits ...func(*handshakePacket)) handshakePacket {
	p := handshakePacket{ends: ends{netip.AddrPortFrom(ownAddr, 40000), theServer}, step: s, at: second(at)}
	if s == opens || s == rejects {
		p.sequence = 1
	}
	for _, edit := range edits {
		edit(&p)
	}
	return p
}

func fromPort(port uint16) func(*handshakePacket) {
	return func(p *handshakePacket) { p.local = netip.AddrPortFrom(ownAddr, port) }
}

func toPeer(peer string) func(*handshakePacket) {
	return func(p *handshakePacket) { p.peer = netip.MustParseAddrPort(peer) }
}

func TestAttemptTable(t *testing.T) {
	onLoopback := func(p *handshakePacket) { p.isLoopback = true }
	asProbe := func(p *handshakePacket) { p.isProbe = true }
	anew := func(p *handshakePacket) { p.sequence++ }
	forwarded := func(p *handshakePacket) { p.local = netip.MustParseAddrPort("10.8.0.2:40000") }
	type packets = []handshakePacket

	for _, c := range []struct {
		name    string
		packets packets
		first   reading // at second 10; the others follow at 20 and 30
		want    string
	}{
		{name: "connected", packets: packets{seen(opens, 9.9), seen(accepts, 9.91)}, want: "connected 1||"},
		{name: "answered after the drain", packets: packets{seen(opens, 9.9), seen(accepts, 10.1)}, want: "|connected 1|"},
		{name: "refused", packets: packets{seen(opens, 1), seen(refuses, 1)}, want: "refused 1||"},
		{name: "unreachable", packets: packets{seen(opens, 1), seen(rejects, 4)}, want: "unreachable 1||"},
		{name: "given up", packets: packets{seen(opens, 1)}, want: "unanswered 1||"},
		{name: "still young", packets: packets{seen(opens, 9)}, want: "|unanswered 1|"},
		{name: "retransmitted", packets: packets{seen(opens, 1), seen(opens, 2), seen(opens, 16), seen(opens, 25)}, want: "unanswered 1||"},
		{name: "the port is reused", packets: packets{seen(opens, 1), seen(opens, 11, anew)}, want: "unanswered 1|unanswered 1|"},
		{name: "answered late", packets: packets{seen(opens, 1), seen(opens, 2), seen(accepts, 2)}, want: "slow 1||"},
		{name: "reset at once", packets: packets{seen(opens, 1), seen(accepts, 1), seen(abandons, 1.1)}, want: "connected 1||"},
		{name: "abandoned", packets: packets{
			seen(opens, 1), seen(accepts, 1), seen(abandons, 4),
			seen(opens, 8, fromPort(40002)), seen(accepts, 8, fromPort(40002)), seen(abandons, 11, fromPort(40002)),
		}, want: "slow 1|slow 1|"},
		{name: "reset by the server", packets: packets{seen(opens, 1), seen(accepts, 1), seen(refuses, 2)}, want: "connected 1||"},
		{name: "refused by a rule", packets: packets{seen(refuses, 1, onLoopback)}, want: "refused 1||"},
		{name: "a dead neighbor", packets: packets{seen(rejects, 3, onLoopback), seen(rejects, 13, onLoopback)}, want: "unreachable 1||"},
		{name: "stray answers", packets: packets{seen(refuses, 1), seen(rejects, 1), seen(accepts, 1), seen(abandons, 1)}, want: "||"},
		{name: "probes", packets: packets{
			seen(opens, 1, asProbe), seen(refuses, 1),
			seen(refuses, 1, onLoopback, fromPort(62000)),
			seen(opens, 1, toPeer("10.0.0.9:9")),
		}, want: "||"},
		{name: "a high port", packets: packets{seen(opens, 1, fromPort(62000))}, want: "unanswered 1||"},
		{name: "not to others", packets: packets{
			seen(refuses, 1, onLoopback, toPeer("10.0.0.2:80")), seen(refuses, 1, onLoopback, toPeer("127.0.0.1:80")), seen(opens, 1, forwarded),
		}, want: "||"},
		{
			name: "lost answers", first: reading{gap: gap{second(5), second(10.2)}},
			packets: packets{seen(opens, 1, fromPort(40002)), seen(opens, 4), seen(opens, 7, fromPort(40004)), seen(opens, 10.1, fromPort(40006))},
			want:    "unanswered 1||",
		},
		{
			name: "thinned", first: reading{under: thinning{rest: 4}},
			packets: packets{seen(opens, 1), seen(opens, 1, fromPort(40002))}, want: "unanswered 4||",
		},
	} {
		var table attemptTable
		var got []string
		for i, r := range []reading{c.first, {}, {}} {
			r.own, r.at = []netip.Addr{ownAddr}, second(float64(10*(i+1)))
			for _, p := range c.packets {
				if age := r.at.Sub(p.at); age >= 0 && age < 10*time.Second {
					r.packets = append(r.packets, p)
				}
			}

			var rows []string
			for _, row := range table.update(r) {
				rows = append(rows, fmt.Sprint(row.Outcome, " ", row.Count))
			}
			got = append(got, strings.Join(rows, ","))
		}
		if strings.Join(got, "|") != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestScanLeavesRepeatedDestinations(t *testing.T) {
	var table attemptTable
	var rates thinning
	for round := range 3 {
		r := reading{own: []netip.Addr{ownAddr}, at: second(float64(10 * (round + 1)))}
		for i := range 3000 {
			target := theServer.String()
			if i%600 != 0 {
				target = fmt.Sprintf("10.0.1.%d:%d", round, 100+i)
			}
			r.packets = append(r.packets, seen(opens, float64(10*round), fromPort(uint16(32768+2*i)), toPeer(target)))
			r.packets[i].sequence = uint32(round)
		}

		rows := table.update(r)
		if len(rows) > maxDestinations || rows[0].To != theServer || len(table.attempts) > maxRemembered {
			t.Fatalf("got %d rows, starting with %v, and %d attempts", len(rows), rows[0], len(table.attempts))
		}
		if round == 0 {
			rates, _ = rates.next(r.packets, 10_000)
		}
	}
	if rates.oneIn(theServer) != 1 || rates.rest < 32 {
		t.Errorf("the thinning is %v", rates)
	}
	if rates, _ = rates.next(nil, 0); rates.rest != 1 || len(rates.peers) > 0 {
		t.Errorf("after the scan, the thinning is %v", rates)
	}
}

type handshakeCase struct {
	name       string
	packet     []byte
	isOutgoing bool
	want       step // -1 for none
}

func handshakeCases(own, peer string) []handshakeCase {
	f := familyOf(netip.MustParseAddr(own))
	segment := func(from, to uint16, flags byte) []byte {
		b := synSegment(from, to)
		copy(b[tcpSequenceAt:], make([]byte, 4))
		b[tcpFlagsAt] = flags
		return b
	}
	out := func(flags byte) []byte { return packet(own, peer, unix.IPPROTO_TCP, segment(40000, 80, flags)...) }
	in := func(flags byte) []byte { return packet(peer, own, unix.IPPROTO_TCP, segment(80, 40000, flags)...) }
	icmp := func(kind, code byte, quoted []byte) []byte {
		return packet(peer, own, f.icmp, append([]byte{kind, code, 0, 0, 0, 0, 0, 0}, quoted...)...)
	}
	tooBig := icmp(2, 0, out(tcpSYN))
	if f == ipv4 {
		tooBig = icmp(3, 4, out(tcpSYN))
	}
	abort := in(tcpRST | tcpACK)
	abort[f.headerSize+tcpSequenceAt] = 1

	return []handshakeCase{
		{"SYN", out(tcpSYN | 0xc0), true, opens},
		{"own RST", out(tcpRST), true, abandons},
		{"own SYN-ACK", out(tcpSYN | tcpACK), true, -1},
		{"SYN-ACK", in(tcpSYN | tcpACK), false, accepts},
		{"refusal", in(tcpRST | tcpACK), false, refuses},
		{"abort", abort, false, -1},
		{"another's SYN", in(tcpSYN), false, -1},
		{"data", in(tcpACK), false, -1},
		{"port unreachable", icmp(f.unreachableType, f.unreachableCode, out(tcpSYN)), false, refuses},
		{"host unreachable", icmp(f.unreachableType, 1, out(tcpSYN)), false, rejects},
		{"a loop", icmp(f.timeExceeded, 0, out(tcpSYN)), false, rejects},
		{"too big", tooBig, false, -1},
		{"an error for data", icmp(f.unreachableType, 1, out(tcpACK)), false, -1},
		{"an error for UDP", icmp(f.unreachableType, 1, packet(own, peer, unix.IPPROTO_UDP, 1, 2, 3, 4)), false, -1},
		{"echo", icmp(f.echoReply, 0, out(tcpSYN)), false, -1},
	}
}

func TestParseHandshake(t *testing.T) {
	for own, peer := range map[string]string{"10.0.0.2": "10.0.0.9", "fd00::2": "fd00::9"} {
		want := ends{netip.AddrPortFrom(netip.MustParseAddr(own), 40000), netip.AddrPortFrom(netip.MustParseAddr(peer), 80)}
		for _, c := range handshakeCases(own, peer) {
			p, ok := parseHandshake(c.packet, c.isOutgoing)
			if ok != (c.want >= 0) || ok && (p.step != c.want || p.ends != want) {
				t.Errorf("%s of %s: got %+v, %v", c.name, own, p, ok)
			}
		}
	}
}

// Older kernels limit a socket's old and new filter to 20 KiB together.
func TestLargestHandshakeFilterFits(t *testing.T) {
	testenv.NeedRoot(t)
	rates := thinning{peers: map[netip.AddrPort]int{}, rest: 2}
	for port := range uint16(maxThinned) {
		rates.peers[netip.AddrPortFrom(ownAddr, port)] = 2
	}

	err := netns.Temporary(func() error {
		_ = os.WriteFile("/proc/sys/net/core/optmem_max", []byte("20480"), 0) // those kernels lack the file here
		q, err := openPacketQueue(afpacket.Config{Filter: handshakeFilter(false, rates)}, attemptQueueBytes)
		if err != nil {
			return err
		}
		defer q.Close()
		return handshakeFilter(false, rates).Attach(int(q))
	})
	if err != nil {
		t.Error(err)
	}
}

func FuzzHandshakes(f *testing.F) {
	for _, c := range slices.Concat(handshakeCases("10.0.0.2", "10.0.0.9"), handshakeCases("fd00::2", "fd00::9")) {
		f.Add(c.packet, c.isOutgoing)
	}
	f.Fuzz(func(t *testing.T, packet []byte, isOutgoing bool) {
		for size := range min(len(packet), handshakeSnapSize) + 1 {
			p, ok := parseHandshake(packet[:size], isOutgoing)
			if !ok {
				continue
			}
			p.isLoopback = true
			rows := new(attemptTable).update(reading{packets: []handshakePacket{p, p}, own: []netip.Addr{p.local.Addr()}, at: epoch})
			if len(rows) > 1 || len(rows) == 1 && (rows[0].Count != 1 || rows[0].Outcome == datapath.Connected) {
				t.Errorf("a repeated packet counts as %v", rows)
			}
		}
	})
}

func TestParseTCPCounters(t *testing.T) {
	const text = "Ip: Forwarding OutNoRoutes\nIp: 2 1\nIcmp: InMsgs InDestUnreachs OutMsgs\nIcmp: 9 2 9\nIcmpMsg: InType3\nIcmpMsg: 9\n" +
		"Tcp: MaxConn ActiveOpens PassiveOpens AttemptFails CurrEstab InSegs\nTcp: -1 100 200 4 300 400\n" +
		"TcpExt: TCPTimeouts TCPAbortOnData TCPOrigDataSent\nTcpExt: 8 16 500\nMPTcpExt: TCPTimeouts\nMPTcpExt: 9\n" +
		"Ip6InReceives \t9\nIp6OutNoRoutes \t32\nIcmp6InDestUnreachs \t64\n"
	want := datapath.TCPCounters{Opened: 100, Accepted: 200, Established: 300, Received: 400, SentData: 500, Timeouts: 8, Aborts: 16, Failures: 127}
	if got := parseTCPCounters([]byte(text)); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	for size := range len(text) {
		parseTCPCounters([]byte(text[:size])) // must not panic
	}
}

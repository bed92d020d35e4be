package hostinfo

import (
	"net/netip"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

func TestFlowStarts(t *testing.T) {
	ports := []byte{0x9c, 0x40, 0, 80} // from 40000 to 80
	segment := func(flags byte) []byte { return append(slices.Concat(ports, make([]byte, 9)), flags) }
	const syn, ack, ecn = 0x02, 0x10, 0xc0

	for _, ends := range [][2]string{{"10.0.0.2", "10.0.0.9"}, {"fd00::2", "fd00::9"}} {
		ip := func(proto byte, carried []byte) []byte { return packet(ends[0], ends[1], proto, carried...) }
		type testCase struct {
			name, want string
			packet     []byte
		}
		cases := []testCase{
			{"SYN", "tcp", ip(unix.IPPROTO_TCP, segment(syn))},
			{"SYN with ECN", "tcp", ip(unix.IPPROTO_TCP, segment(syn|ecn))},
			{"SYN-ACK", "", ip(unix.IPPROTO_TCP, segment(syn|ack))},
			{"data", "", ip(unix.IPPROTO_TCP, segment(ack))},
			{"UDP", "udp", ip(unix.IPPROTO_UDP, ports)},
			{"ICMP", "", ip(unix.IPPROTO_ICMP, ports)},
		}
		from, to := netip.MustParseAddr(ends[0]), netip.MustParseAddr(ends[1])
		if from.Is4() {
			withOptions := ip(unix.IPPROTO_TCP, append([]byte{1, 1, 1, 1}, segment(syn)...))
			withOptions[0]++
			fragment := ip(unix.IPPROTO_UDP, ports)
			fragment[7] = 1
			cases = append(cases, testCase{"IP options", "tcp", withOptions}, testCase{"later fragment", "", fragment})
		}

		for _, c := range cases {
			var want FlowStart
			if c.want != "" {
				want = FlowStart{c.want, netip.AddrPortFrom(from, 40000), netip.AddrPortFrom(to, 80)}
			}
			if got, _ := parseFlowStart(runFilter(t, flowStartFilter(), c.packet)); got != want {
				t.Errorf("%s from %s: got %v, want %v", c.name, from, got, want)
			}
			for size := range c.packet {
				parseFlowStart(c.packet[:size]) // must not panic
			}
		}
	}
}

package hostinfo

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

// packet returns an IP packet whose payload starts with the given bytes.
func packet(from, to string, proto byte, carried ...byte) []byte {
	a, b := netip.MustParseAddr(from), netip.MustParseAddr(to)
	head := make([]byte, 12)
	head[0], head[9] = 0x45, proto
	if a.Is6() {
		head = []byte{0x60, 0, 0, 0, 0, 0, proto, 64}
	}
	return append(append(append(head, a.AsSlice()...), b.AsSlice()...), append(carried, make([]byte, 12)...)...)
}

// The BPF filter and findProbe accept only probes and their replies, and identify each correctly.
func TestFilterMatchesOnlyProbes(t *testing.T) {
	v4, v6 := [2]string{"10.0.0.2", "10.0.0.9"}, [2]string{"fd00::2", "fd00::9"}
	probe := func(ends [2]string, proto string, mark uint16) Probe {
		return Probe{From: netip.MustParseAddr(ends[0]), To: netip.MustParseAddr(ends[1]), Proto: proto, Mark: mark}
	}
	probes := []Probe{probe(v4, "icmp", 0xabcd), probe(v4, "tcp", 50000), probe(v6, "udp", 50001), probe(v6, "icmp", 7)}
	port := func(p uint16) []byte { return binary.BigEndian.AppendUint16(nil, p) }
	for name, tt := range map[string]struct {
		packet []byte
		probe  int // -1 if it is not a probe
		reply  bool
	}{
		"echo request":                  {packet(v4[0], v4[1], 1, 8, 0, 0, 0, 0xab, 0xcd), 0, false},
		"echo reply":                    {packet(v4[1], v4[0], 1, 0, 0, 0, 0, 0xab, 0xcd), 0, true},
		"echo request with another ID":  {packet(v4[0], v4[1], 1, 8, 0, 0, 0, 0xab, 0xce), -1, false},
		"IPv6 echo request":             {packet(v6[0], v6[1], 58, 128, 0, 0, 0, 0, 7), 3, false},
		"IPv6 echo reply":               {packet(v6[1], v6[0], 58, 129, 0, 0, 0, 0, 7), 3, true},
		"TCP probe":                     {packet(v4[0], v4[1], 6, append(port(50000), port(80)...)...), 1, false},
		"TCP probe after SNAT":          {packet("192.0.2.1", v4[1], 6, append(port(50000), port(80)...)...), 1, false},
		"TCP reply":                     {packet(v4[1], v4[0], 6, append(port(80), port(50000)...)...), 1, true},
		"UDP from the TCP probe's port": {packet(v4[0], v4[1], 17, append(port(50000), port(80)...)...), -1, false},
		"UDP probe":                     {packet(v6[0], v6[1], 17, append(port(50001), port(53)...)...), 2, false},
		"same port between other hosts": {packet("fd00::5", "fd00::6", 17, append(port(50001), port(53)...)...), -1, false},
	} {
		for _, wrapped := range []int{0, VXLANOverhead(probes[0].To), VXLANOverhead(probes[2].To)} {
			got := runFilter(t, probeFilter(wrapped, probes), append(bytes.Repeat([]byte{0x45}, wrapped), tt.packet...))
			i, reply := -1, false
			if got != nil {
				i, reply = findProbe(got[wrapped:], probes)
			}
			if i != tt.probe || reply != tt.reply {
				t.Errorf("%s after %d bytes of encapsulation: got probe %d, reply %v; want %d, %v", name, wrapped, i, reply, tt.probe, tt.reply)
			}
		}
	}
}

// runFilter runs a packet through a BPF filter in the kernel, and returns what is delivered, or nil.
func runFilter(t *testing.T, f sockfilter.Program, packet []byte) []byte {
	t.Helper()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pair[0])
	defer unix.Close(pair[1])
	if err := f.Attach(pair[1]); err != nil {
		t.Fatal(err)
	}
	if _, err := unix.Write(pair[0], packet); err != nil && !errors.Is(err, unix.EPERM) { // EPERM means that the filter dropped it
		t.Fatal(err)
	}
	b := make([]byte, snapSize)
	n, err := unix.Read(pair[1], b)
	if errors.Is(err, unix.EAGAIN) {
		return nil
	}
	if err != nil {
		t.Fatal(err)
	}
	return b[:n]
}

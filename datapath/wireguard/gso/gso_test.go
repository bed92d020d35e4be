package gso

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// slowSum is RFC 1071 word by word.
func slowSum(parts ...[]byte) uint16 {
	s := 0
	for i, c := range slices.Concat(parts...) {
		if s += int(c) << (8 - i%2*8); s > 0xffff {
			s -= 0xffff
		}
	}
	return uint16(s)
}

// flow builds packets without the code under test.
type flow struct {
	outer, inner int // IP versions; outer is 0 without a tunnel
	protocol     byte
	unchecked    bool // the tunnel has no UDP checksum
	id           uint16
	sequence     uint32
}

func allFlows() (flows []flow) {
	for _, outer := range []int{0, 4, 6} {
		for _, inner := range []int{4, 6} {
			for _, protocol := range []byte{protocolTCP, protocolUDP} {
				flows = append(flows, flow{outer: outer, inner: inner, protocol: protocol, id: 0xfffe, sequence: 0xffffff00})
			}
		}
	}
	return append(flows, flow{outer: 4, inner: 4, protocol: protocolTCP, unchecked: true})
}

// inIP adds an IP header to a transport segment and sets its checksum, or if partial, the sum of its
// pseudo-header.
func inIP(version int, protocol byte, id uint16, segment []byte, partial bool) []byte {
	var ip, addresses []byte
	if version == 4 {
		addresses = []byte{10, 0, 0, 1, 10, 0, 0, 2}
		ip = be.AppendUint16(be.AppendUint16([]byte{0x45, 0}, uint16(20+len(segment))), id)
		ip = append(append(ip, 0x40, 0, 64, protocol, 0, 0), addresses...)
		be.PutUint16(ip[10:], ^slowSum(ip))
	} else {
		addresses = []byte{0: 0xfd, 15: 1, 16: 0xfd, 31: 2}
		ip = append(append(be.AppendUint16([]byte{0x60, 0, 0, 0}, uint16(len(segment))), protocol, 64), addresses...)
	}

	pseudo := be.AppendUint16(append(addresses, 0, protocol), uint16(len(segment)))
	checksum := ^slowSum(pseudo, segment)
	if partial {
		checksum = slowSum(pseudo)
	} else if checksum == 0 && protocol == protocolUDP {
		checksum = 0xffff
	}
	be.PutUint16(segment[map[byte]int{protocolTCP: 16, protocolUDP: 6}[protocol]:], checksum)
	return append(ip, segment...)
}

func inUDP(payload []byte) []byte {
	return append(append(be.AppendUint16([]byte{1, 2, 3, 4}, uint16(8+len(payload))), 0, 0), payload...)
}

// packet returns segment number index, whose payload starts at byte start of the flow's data.
func (f flow) packet(index, start int, flags byte, payload []byte, partial bool) []byte {
	segment := inUDP(payload)
	if f.protocol == protocolTCP {
		segment = be.AppendUint32([]byte{1, 2, 3, 4}, f.sequence+uint32(start))
		segment = append(append(segment, 9, 9, 9, 9, 6<<4, flags, 1, 0, 0, 0, 0, 0, 1, 1, 1, 1), payload...)
	}
	p := inIP(f.inner, f.protocol, f.id+uint16(index), segment, partial)
	if f.outer == 0 {
		return p
	}

	frame := be.AppendUint16([]byte{0: 8, 6: 1, 8: 2, 14: 2, 19: 1}, map[int]uint16{4: 0x0800, 6: 0x86dd}[f.inner])
	p = inIP(f.outer, protocolUDP, f.id+uint16(index), inUDP(append(frame, p...)), partial)
	if f.unchecked {
		be.PutUint16(p[ipSize(p)+6:], 0)
	}
	return p
}

// segments returns data as it crosses the tunnel. Only the last segment has more flags than ACK.
func (f flow) segments(data []byte, size int, lastFlags byte) (packets [][]byte) {
	for payload := range slices.Chunk(data, size) {
		start, flags := len(packets)*size, byte(flagACK)
		if start+len(payload) == len(data) {
			flags |= lastFlags
		}
		packets = append(packets, f.packet(len(packets), start, flags, payload, false))
	}
	return packets
}

// fromKernel returns data as one GSO packet with its virtio header.
func (f flow) fromKernel(data []byte, size int, lastFlags byte) []byte {
	ipLen := map[int]int{4: 20, 6: 40}
	v := virtioHeader{flags: needsChecksum, gsoType: typeUDP, segmentSize: size, checksumOffset: 6}
	if f.protocol == protocolTCP {
		v.gsoType, v.checksumOffset = map[int]byte{4: typeTCPv4, 6: typeTCPv6}[f.inner], 16
	}
	if f.outer != 0 {
		v.gsoType |= map[int]byte{4: typeTunnelIPv4, 6: typeTunnelIPv6}[f.outer]
		v.tunnelUDP, v.innerIP = ipLen[f.outer], ipLen[f.outer]+30
		if !f.unchecked {
			v.flags |= tunnelChecksum
		}
	}
	v.checksumStart = v.innerIP + ipLen[f.inner]

	b := make([]byte, HeaderSize)
	v.put(b)
	return append(b, f.packet(0, 0, flagACK|lastFlags, data, true)...)
}

const limit = 2000

func split(b []byte) (packets [][]byte, err error) {
	s, err := Split(b, limit)
	for !s.Done() {
		out := make([]byte, limit)
		packets = append(packets, out[:s.Next(out)])
	}
	return packets, err
}

// restore coalesces packets and segments the results again. It also returns the length of each run.
func restore(c *Coalescer, packets [][]byte) (restored [][]byte, runs []int, err error) {
	for len(packets) > 0 {
		parts, n := c.Next(packets)
		joined := slices.Concat(parts...)
		if len(joined)-HeaderSize > maxPacket {
			return nil, nil, fmt.Errorf("coalesced %d bytes", len(joined)-HeaderSize)
		}
		segments, err := split(joined)
		if err != nil {
			return nil, nil, err
		}

		for _, p := range segments {
			if parseVirtioHeader(joined).tunnelUDP != 0 {
				p = slices.Delete(p, ipv6Size, ipv6Size+len(padding))
				p[ipv6Next] = protocolUDP
				be.PutUint16(p[ipv6Length:], uint16(len(p)-ipv6Size))
			}
			restored = append(restored, p)
		}
		packets, runs = packets[n:], append(runs, n)
	}
	return restored, runs, nil
}

func equal(a, b [][]byte) bool { return slices.EqualFunc(a, b, bytes.Equal) }

func TestSum(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		b := rapid.SliceOfN(rapid.OneOf(rapid.Just[byte](0xff), rapid.Byte()), 0, 100).Draw(t, "bytes")
		b = bytes.Repeat(b, rapid.IntRange(1, 100).Draw(t, "times"))
		if got, want := sum(b), slowSum(b); got != want {
			t.Fatalf("got %#x, want %#x", got, want)
		}
	})
}

func drawData(t *rapid.T) (f flow, data []byte, size int) {
	f = rapid.SampledFrom(allFlows()).Draw(t, "flow")
	f.id, f.sequence = rapid.Uint16().Draw(t, "id"), rapid.Uint32().Draw(t, "sequence")
	size = rapid.IntRange(1, 1400).Draw(t, "size")
	length := rapid.IntRange(1, min(60_000, 100*size)).Draw(t, "length")
	pattern := rapid.SliceOfN(rapid.Byte(), 1, 20).Draw(t, "pattern")
	return f, bytes.Repeat(pattern, length)[:length], size
}

func TestSplitMatchesSeparatePackets(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		f, data, size := drawData(t)
		flags := rapid.SampledFrom([]byte{0, flagPSH, flagPSH | flagFIN}).Draw(t, "flags")
		got, err := split(f.fromKernel(data, size, flags))
		if want := f.segments(data, size, flags); err != nil || !equal(got, want) {
			t.Fatalf("got %x, %v\nwant %x", got, err, want)
		}
	})
}

func TestSplitCompletesChecksum(t *testing.T) {
	for _, f := range allFlows() {
		b, want := f.fromKernel([]byte("odd"), 0, 0), f.segments([]byte("odd"), 3, 0)
		v := parseVirtioHeader(b)
		copy(b[HeaderSize:], want[0][:v.checksumStart]) // the kernel sets the tunnel's checksum
		virtioHeader{flags: needsChecksum, checksumStart: v.checksumStart, checksumOffset: v.checksumOffset}.put(b)
		if got, err := split(b); err != nil || !equal(got, want) {
			t.Errorf("%+v: got %x, %v\nwant %x", f, got, err, want)
		}
	}
}

var vxlanTCP = flow{outer: 6, inner: 4, protocol: protocolTCP}

func TestSplitRefusesBadHeaders(t *testing.T) {
	for name, spoil := range map[string]func(v *virtioHeader, packet []byte){
		"no segment size":            func(v *virtioHeader, _ []byte) { v.segmentSize = 0 },
		"segment over the limit":     func(v *virtioHeader, _ []byte) { v.segmentSize = limit },
		"packet over the limit":      func(v *virtioHeader, _ []byte) { v.gsoType = typeNone },
		"unknown type":               func(v *virtioHeader, _ []byte) { v.gsoType = 3 },
		"no partial checksum":        func(v *virtioHeader, _ []byte) { v.flags = 0 },
		"checksum past the end":      func(v *virtioHeader, p []byte) { v.checksumStart = len(p) - 17 },
		"checksum in another field":  func(v *virtioHeader, _ []byte) { v.checksumOffset = 6 },
		"tunnel inside its IP":       func(v *virtioHeader, _ []byte) { v.tunnelUDP = 20 },
		"tunnel at an odd offset":    func(v *virtioHeader, _ []byte) { v.tunnelUDP++ },
		"inner IP before the tunnel": func(v *virtioHeader, _ []byte) { v.innerIP = 0 },
		"inner IP after TCP":         func(v *virtioHeader, _ []byte) { v.innerIP = 200 },
		"unknown IP version":         func(v *virtioHeader, p []byte) { p[v.innerIP] = 0x55 },
		"IP options overlap TCP":     func(v *virtioHeader, p []byte) { p[v.innerIP] = 0x46 },
		"short TCP header":           func(v *virtioHeader, p []byte) { p[v.checksumStart+tcpDataAt] = 4 << 4 },
	} {
		b := vxlanTCP.fromKernel(make([]byte, 3000), 1000, 0)
		v := parseVirtioHeader(b)
		spoil(&v, b[HeaderSize:])
		v.put(b)
		if packets, err := split(b); err == nil || len(packets) > 0 {
			t.Errorf("%s: got %d packets and the error %v", name, len(packets), err)
		}
	}
}

func TestCoalescedRuns(t *testing.T) {
	stream := func(f flow, length int) [][]byte { return f.segments(make([]byte, length), 1000, flagPSH) }
	five := stream(vxlanTCP, 4500)
	third := func(p []byte) [][]byte { return slices.Concat(five[:2], [][]byte{p}, five[3:]) }
	flagged := func(flags byte) [][]byte { return third(vxlanTCP.packet(2, 2000, flags, make([]byte, 1000), false)) }
	// Swapping two words keeps the checksums valid.
	otherVNI := slices.Clone(five[2])
	copy(otherVNI[vxlanAt+4:], []byte{1, 0, 0, 0})
	corrupt := slices.Clone(five[2])
	corrupt[500]++

	const flagURG, flagCWR = 0x20, 0x80
	both, udp := Coalescer{UDP: true, VXLAN: true}, Coalescer{UDP: true}
	for name, c := range map[string]struct {
		coalescer Coalescer
		packets   [][]byte
		want      []int
	}{
		"IPv4 in VXLAN":          {Coalescer{VXLAN: true}, five, []int{5}},
		"IPv6 in VXLAN":          {Coalescer{VXLAN: true}, stream(flow{outer: 6, inner: 6, protocol: protocolTCP}, 4500), []int{5}},
		"plain TCP":              {Coalescer{}, stream(flow{inner: 4, protocol: protocolTCP}, 4500), []int{5}},
		"VXLAN as datagrams":     {udp, five, []int{5}},
		"VXLAN over IPv4":        {both, stream(flow{outer: 4, inner: 4, protocol: protocolTCP}, 4500), []int{5}},
		"UDP in VXLAN":           {both, stream(flow{outer: 6, inner: 6, protocol: protocolUDP}, 4500), []int{5}},
		"no offloads":            {Coalescer{}, five, []int{1, 1, 1, 1, 1}},
		"over 64 KiB":            {both, stream(vxlanTCP, 70_000), []int{65, 5}},
		"over 64 datagrams":      {udp, stream(flow{inner: 6, protocol: protocolUDP}, 65_000), []int{64, 1}},
		"a lost segment":         {both, slices.Concat(five[:2], five[3:]), []int{2, 2}},
		"a short segment":        {udp, slices.Concat(five[3:], five[:2]), []int{2, 2}},
		"PSH":                    {both, flagged(flagACK | flagPSH), []int{3, 2}},
		"FIN":                    {Coalescer{VXLAN: true}, flagged(flagACK | flagFIN), []int{2, 1, 2}},
		"URG":                    {Coalescer{VXLAN: true}, flagged(flagACK | flagURG), []int{2, 1, 2}},
		"CWR":                    {Coalescer{VXLAN: true}, flagged(flagACK | flagCWR), []int{2, 1, 2}},
		"another VNI":            {both, third(otherVNI), []int{2, 1, 2}},
		"another VNI, datagrams": {udp, third(otherVNI), []int{2, 1, 2}},
		"corrupt":                {both, third(corrupt), []int{2, 1, 2}},
		"corrupt, datagrams":     {udp, third(corrupt), []int{2, 1, 2}},
		"truncated":              {both, third(five[2][:80]), []int{2, 1, 2}},
	} {
		got, runs, err := restore(&c.coalescer, c.packets)
		if err != nil || !slices.Equal(runs, c.want) || !equal(got, c.packets) {
			t.Errorf("%s: runs %v, want %v; restored: %t, %v", name, runs, c.want, equal(got, c.packets), err)
		}
	}
}

// Whatever happens to the packets on the way, the kernel learns exactly what arrived.
func TestCoalescingLosesNothing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		f, data, size := drawData(t)
		packets := f.segments(data, size, flagPSH)
		for range rapid.IntRange(0, 3).Draw(t, "changes") {
			p := rapid.SampledFrom(packets).Draw(t, "packet")
			p[rapid.IntRange(0, min(len(p)-1, 150)).Draw(t, "byte")] ^= 1 << rapid.IntRange(0, 7).Draw(t, "bit")
		}

		c := Coalescer{UDP: rapid.Bool().Draw(t, "UDP"), VXLAN: rapid.Bool().Draw(t, "VXLAN")}
		if got, _, err := restore(&c, packets); err != nil || !equal(got, packets) {
			t.Fatalf("got %x, %v\nwant %x", got, err, packets)
		}
	})
}

func FuzzSplit(f *testing.F) {
	for _, flow := range allFlows() {
		f.Add(flow.fromKernel([]byte("segments"), 3, flagPSH))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		before := slices.Clone(b)
		packets, err := split(b)
		if (err == nil) == (len(packets) == 0) || !bytes.Equal(b, before) {
			t.Fatalf("got %d packets and the error %v; the input is now %x", len(packets), err, b)
		}
	})
}

func FuzzCoalesce(f *testing.F) {
	for _, flow := range allFlows() {
		p := flow.segments(make([]byte, 28), 10, flagPSH)
		f.Add(p[0], p[1], p[2])
	}
	f.Fuzz(func(t *testing.T, a, b, c []byte) {
		packets := [][]byte{a, b, c}
		if slices.ContainsFunc(packets, func(p []byte) bool { return len(p) == 0 || len(p) > limit-len(padding) }) {
			t.Skip()
		}
		if got, _, err := restore(&Coalescer{UDP: true, VXLAN: true}, packets); err != nil || !equal(got, packets) {
			t.Fatalf("got %x, %v", got, err)
		}
	})
}

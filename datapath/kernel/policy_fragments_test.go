package kernel

import (
	"encoding/binary"
	"fmt"
	"net"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// fragmentFrame returns an Ethernet frame with one IP fragment. family is an index of party.addrs.
func fragmentFrame(from, to *party, family int, id, proto byte, offset int, more bool, data []byte) []byte {
	macs := slices.Concat(to.endpoint.MAC[:], from.endpoint.MAC[:])
	addrs := slices.Concat(from.addrs[family].AsSlice(), to.addrs[family].AsSlice())
	var flag byte
	if more {
		flag = 1
	}
	if family == 1 {
		return slices.Concat(macs, []byte{0x86, 0xdd, 0x60, 0, 0, 0, 0, byte(8 + len(data)), unix.IPPROTO_FRAGMENT, 64}, addrs,
			[]byte{proto, 0, 0, byte(offset) | flag, 0, 0, 0, id}, data)
	}
	header := append([]byte{0x45, 0, 0, byte(20 + len(data)), 0, id, flag << 5, byte(offset / 8), 64, proto, 0, 0}, addrs...)
	var sum uint32
	for word := range slices.Chunk(header, 2) {
		sum += uint32(binary.BigEndian.Uint16(word))
	}
	binary.BigEndian.PutUint16(header[10:], ^uint16(sum+sum>>16))
	return slices.Concat(macs, []byte{8, 0}, header, data)
}

// If a first fragment lacks the TCP flags, the rules read the frame's padding in their place. A callee
// must not be able to pass off a SYN as a reply in that way.
func (l threeTiers) testSplitHeaders(t *testing.T) {
	const syn, ack, clientPort = 0x02, 0x10, 77
	segment := func(flags byte) []byte {
		return []byte{0: 5432 >> 8, 1: 5432 & 0xff, 3: clientPort, 12: 5 << 4, 13: flags, 31: 0}
	}
	options := []byte{unix.IPPROTO_DSTOPTS, 0, 1, 4, 0, 0, 0, 0, unix.IPPROTO_TCP, 0, 1, 4, 0, 0, 0, 0}
	var link unix.SockaddrLinklayer
	fd, err := inNetns(t, l.db.path, func() (int, error) {
		eth0, err := net.InterfaceByName("eth0")
		if err != nil {
			return 0, err
		}
		link.Ifindex = eth0.Index
		return unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	})
	must(t, err)
	defer unix.Close(fd)
	for family, a := range l.web2.addrs {
		c, err := inNetns(t, l.web2.path, func() (net.PacketConn, error) {
			return net.ListenPacket(fmt.Sprintf("ip%d:6", 4+2*family), a.String())
		})
		must(t, err)
		t.Cleanup(func() { c.Close() })
		// send splits a segment in two. The padding of the first fragment continues it as an ACK.
		send := func(id, proto byte, headers []byte, flags byte, at int) {
			packet, padding := slices.Concat(headers, segment(flags)), slices.Concat(headers, segment(ack))[at:]
			must(t, unix.Sendto(fd, append(fragmentFrame(l.db, l.web2, family, id, proto, 0, true, packet[:at]), padding...), 0, &link))
			must(t, unix.Sendto(fd, fragmentFrame(l.db, l.web2, family, id, unix.IPPROTO_TCP, at, false, packet[at:]), 0, &link))
		}
		send(1, unix.IPPROTO_TCP, nil, syn, 8)
		if a.Is6() {
			send(2, unix.IPPROTO_DSTOPTS, options, syn, 8)
		}
		send(3, unix.IPPROTO_TCP, nil, ack, 24)
		c.SetDeadline(time.Now().Add(6 * longTimeout))
		for b := make([]byte, 2000); ; {
			_, _, err := c.ReadFrom(b)
			must(t, err)
			if binary.BigEndian.Uint16(b[2:]) != clientPort {
				continue
			}
			if b[13] == ack {
				break
			}
			t.Errorf("a fragmented SYN from the callee reached %s", a)
		}
	}
}

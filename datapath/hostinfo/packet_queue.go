package hostinfo

import (
	"errors"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/afpacket"
	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

// packetQueue is the file descriptor of a packet socket, in which IP packets wait until it is drained.
type packetQueue int

// openPacketQueue opens a queue in the calling thread's namespace.
func openPacketQueue(c afpacket.Config, bytes int) (packetQueue, error) {
	c.Protocol, c.NoHeader = unix.ETH_P_ALL, true
	fd, err := afpacket.Socket(c)
	if err != nil {
		return 0, err
	}

	if unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, bytes) != nil {
		err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, bytes) // in a user namespace
	}
	if err != nil {
		return 0, errors.Join(err, unix.Close(fd))
	}
	return packetQueue(fd), nil
}

func (q packetQueue) Close() error { return unix.Close(int(q)) }

// drain passes up to limit packets to fn, and returns how many did not fit since the last call.
func (q packetQueue) drain(snapSize, limit int, fn func([]byte, afpacket.Arrival)) (missed int, err error) {
	buf := make([]byte, snapSize)
	for range limit {
		n, arrival, err := afpacket.ReadQueued(int(q), buf)
		if errors.Is(err, unix.EAGAIN) {
			break
		}
		if err != nil {
			return 0, err
		}
		fn(buf[:n], arrival)
	}

	stats, err := unix.GetsockoptTpacketStats(int(q), unix.SOL_PACKET, unix.PACKET_STATISTICS) // resets them
	if err != nil {
		return 0, err
	}
	return int(stats.Drops), nil
}

func (f ipFamily) isVersion() sockfilter.Condition {
	return sockfilter.Uint8(0).Masked(0xf0).Is(uint32(f.version))
}

// carries matches the packets that start with the header of a transport protocol.
func (f ipFamily) carries(protocol byte) sockfilter.All {
	const fragmentAt, fragmentOffset = 6, 0x1fff // RFC 791, section 3.1
	conditions := sockfilter.All{f.isVersion(), sockfilter.Uint8(f.protocolAt).Is(uint32(protocol))}
	if f == ipv4 {
		conditions = append(conditions, sockfilter.Uint16(fragmentAt).Masked(fragmentOffset).Is(0))
	}
	return conditions
}

// transport returns the field at an offset after the IP header.
func (f ipFamily) transport(field func(offset int) sockfilter.Field, offset int) sockfilter.Field {
	if f == ipv4 {
		return field(offset).AfterIPv4Header()
	}
	return field(f.headerSize + offset)
}

// ipPacket is the start of a packet.
type ipPacket struct {
	family        ipFamily
	from, to      netip.Addr
	protocol, ttl byte
	payload       []byte // at least two ports long
}

func parseIP(packet []byte) (p ipPacket, ok bool) {
	if len(packet) == 0 {
		return p, false
	}
	family, headerSize := ipv6, ipv6.headerSize
	if packet[0]&0xf0 == ipv4.version {
		family, headerSize = ipv4, max(int(packet[0]&0x0f)*4, ipv4.headerSize)
	}
	if len(packet) < headerSize+4 {
		return p, false
	}

	p = ipPacket{family: family, protocol: packet[family.protocolAt], ttl: packet[family.ttlAt], payload: packet[headerSize:]}
	p.from, p.to = family.addresses(packet)
	return p, true
}

// ends returns the source and destination of a TCP or UDP packet.
func (p ipPacket) ends() (from, to netip.AddrPort) {
	return netip.AddrPortFrom(p.from, sourcePort(p.payload)), netip.AddrPortFrom(p.to, destinationPort(p.payload))
}

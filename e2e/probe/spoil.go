//go:build linux

package probe

import (
	"encoding/binary"
	"net"

	"golang.org/x/sys/unix"
)

// spoil HOST_LINK WIRE_LINK: emulates a NIC with broken checksum offload. It relays frames between
// two links, but does not fill in the inner checksums of outgoing VXLAN packets.
func spoil(args []string) error {
	hostSide, err := openNIC(args[0])
	if err != nil {
		return err
	}
	wireSide, err := openNIC(args[1])
	if err != nil {
		return err
	}
	ended := make(chan error, 2)
	go func() { ended <- relayFiltered(hostSide, wireSide, breakOffload) }()
	go func() { ended <- relayFiltered(wireSide, hostSide, func([]byte) bool { return true }) }()
	return <-ended
}

// vnetHeaderSize is the size of struct virtio_net_hdr, which precedes each frame and describes the
// requested offloads.
const vnetHeaderSize = 10

// openNIC opens a packet(7) socket that receives and sends frames with offload headers on a link.
func openNIC(name string) (fd int, err error) {
	const vnetHeader, ignoreOutgoing = 15, 23
	link, err := net.InterfaceByName(name)
	if err != nil {
		return 0, err
	}
	all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL})
	fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	for _, option := range []int{vnetHeader, ignoreOutgoing} {
		if err == nil {
			err = unix.SetsockoptInt(fd, unix.SOL_PACKET, option, 1)
		}
	}
	if err == nil {
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: link.Index})
	}
	return fd, err
}

// relayFiltered forwards the frames for which pass returns true.
func relayFiltered(from, to int, pass func(frame []byte) bool) error {
	buf := make([]byte, vnetHeaderSize+1<<17)
	for {
		n, err := unix.Read(from, buf)
		switch {
		case err == unix.EINTR:
		case err != nil:
			return err
		case n > vnetHeaderSize && pass(buf[:n]):
			_, _ = unix.Write(to, buf[:n]) // oversized frames are dropped
		}
	}
}

// breakOffload clears the checksum request of a VXLAN packet, leaving its inner checksum
// unfinished. It returns false to drop those that also need segmentation.
func breakOffload(b []byte) bool {
	const needsChecksum = 1
	const ipv4, udp, inside = 14, 14 + 20, 14 + 20 + 8 // header offsets
	f, from := b[vnetHeaderSize:], binary.NativeEndian.Uint16(b[6:])
	if len(f) < inside || b[0]&needsChecksum == 0 || from < inside ||
		binary.BigEndian.Uint16(f[12:]) != unix.ETH_P_IP ||
		f[ipv4+9] != unix.IPPROTO_UDP || binary.BigEndian.Uint16(f[udp+2:]) != 4789 {
		return true
	}
	b[0] = 0
	return b[1] == 0
}

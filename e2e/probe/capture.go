//go:build linux

package probe

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"net"
	"os"
	"os/signal"
	"time"

	"golang.org/x/sys/unix"
)

// CaptureResult is the output of capture. It counts all frames sent and received on a link, those
// that contain the text, those that are IP fragments of tunnel packets, and those that the socket
// dropped.
type CaptureResult struct {
	Frames, Found, Fragments, Missed int
}

// capture [-dev eth0] -find TEXT: inspects all frames on a link until SIGINT. It prints a line once
// it has started, and finally a CaptureResult as JSON.
func capture(args []string) error {
	f := flag.NewFlagSet("capture", flag.ExitOnError)
	dev := f.String("dev", "eth0", "link")
	text := f.String("find", "", "text to search for")
	_ = f.Parse(args)
	stop, cancel := signal.NotifyContext(context.Background(), unix.SIGINT, unix.SIGTERM)
	defer cancel()
	s, err := openPacketSocket(*dev)
	if err != nil {
		return err
	}
	fmt.Println("capturing")
	var c CaptureResult
	if err := s.each(stop, func(frame []byte, _ bool) {
		c.Frames++
		if *text != "" && bytes.Contains(frame, []byte(*text)) {
			c.Found++
		}
		if isFragment(frame) {
			c.Fragments++
		}
	}); err != nil {
		return err
	}
	st, err := unix.GetsockoptTpacketStats(s.fd, unix.SOL_PACKET, unix.PACKET_STATISTICS)
	if err != nil {
		return err
	}
	c.Missed = int(st.Drops)
	return json.NewEncoder(os.Stdout).Encode(c)
}

// packetSocket is a packet socket bound to a link.
type packetSocket struct{ fd int }

func openPacketSocket(dev string) (packetSocket, error) {
	link, err := net.InterfaceByName(dev)
	if err != nil {
		return packetSocket{}, err
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0) // receives nothing until bound
	if err != nil {
		return packetSocket{}, err
	}
	err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 64<<20)
	if err == nil {
		err = unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO,
			&unix.Timeval{Usec: 20_000})
	}
	if err == nil {
		all := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL))
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: link.Index})
	}
	return packetSocket{fd}, err
}

// each calls fn for every frame, and tells it the direction. After stop it drains the queue for
// a limited time, because frames may keep arriving.
func (p packetSocket) each(stop context.Context, fn func(frame []byte, outgoing bool)) error {
	buf := make([]byte, 1<<17)
	var end time.Time
	for {
		n, from, err := unix.Recvfrom(p.fd, buf, 0)
		switch err {
		case nil:
			link, ok := from.(*unix.SockaddrLinklayer)
			fn(buf[:n], ok && link.Pkttype == unix.PACKET_OUTGOING)
		case unix.EAGAIN, unix.EINTR, unix.ENETDOWN:
		default:
			return err
		}
		switch stopped := stop.Err() != nil; {
		case stopped && end.IsZero():
			end = time.Now().Add(50 * time.Millisecond)
		case stopped && (err == unix.EAGAIN || time.Now().After(end)):
			return nil
		}
	}
}

// isFragment reports whether an Ethernet frame holds the first fragment of a VXLAN or WireGuard
// packet.
func isFragment(f []byte) bool {
	const ethernet = 14
	if len(f) < ethernet+20 {
		return false
	}
	ip, udp := f[ethernet:], 0
	switch binary.BigEndian.Uint16(f[12:]) {
	case unix.ETH_P_IP:
		// The More Fragments flag is set and the offset is 0.
		if binary.BigEndian.Uint16(ip[6:])&0x3fff == 0x2000 && ip[9] == unix.IPPROTO_UDP {
			udp = int(ip[0]&0x0f) * 4
		}
	case unix.ETH_P_IPV6:
		const header = 40
		if len(ip) > header+8 && ip[6] == unix.IPPROTO_FRAGMENT && ip[header] == unix.IPPROTO_UDP &&
			binary.BigEndian.Uint16(ip[header+2:])&0xfff9 == 1 {
			udp = header + 8
		}
	}
	if udp == 0 || len(ip) < udp+4 {
		return false
	}
	port := binary.BigEndian.Uint16(ip[udp+2:])
	return port == vxlanPort || port == wireguardPort
}

const vxlanPort, wireguardPort = 4789, 5379

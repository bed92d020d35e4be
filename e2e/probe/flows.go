//go:build linux

package probe

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// flows COUNT: adds COUNT assured UDP conntrack entries, or as many as fit. A COUNT of 0 flushes
// the table.
func flows(args []string) error {
	want, err := strconv.Atoi(args[0])
	if err != nil {
		return err
	}
	if want == 0 {
		const ctDelete = 2 // IPCTNL_MSG_CT_DELETE
		return sendBatches(unix.NETLINK_NETFILTER, 1, func(uint32) netlinkRequest {
			return netlinkRequest{unix.NFNL_SUBSYS_CTNETLINK<<8 | ctDelete, []byte{unix.AF_INET, 0, 0, 0}}
		})
	}
	return sendBatches(unix.NETLINK_NETFILTER, want, newFlow)
}

// neighbors COUNT DEV: adds COUNT neighbour entries on a link.
func neighbors(args []string) error {
	want, err := strconv.Atoi(args[0])
	if err != nil {
		return err
	}
	link, err := net.InterfaceByName(args[1])
	if err != nil {
		return err
	}
	return sendBatches(unix.NETLINK_ROUTE, want, func(n uint32) netlinkRequest {
		const address, mac = 1, 2 // NDA_DST, NDA_LLADDR
		b := binary.NativeEndian.AppendUint32([]byte{unix.AF_INET, 0, 0, 0}, uint32(link.Index))
		b = append(binary.NativeEndian.AppendUint16(b, unix.NUD_STALE), 0, 0)
		b = append(b, attribute(address, binary.BigEndian.AppendUint32(nil, 198<<24|18<<16+n))...)
		return netlinkRequest{unix.RTM_NEWNEIGH, append(b, attribute(mac, []byte{2, 0, 0, 0, 0, 1})...)}
	})
}

// netlinkRequest is a netlink(7) request without its header.
type netlinkRequest struct {
	typ  uint16
	body []byte
}

// sendBatches sends want requests in batches. It stops early without an error if the kernel's table
// is full.
func sendBatches(protocol, want int, request func(n uint32) netlinkRequest) error {
	const batch = 500
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, protocol)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	for n := 0; n < want; n += batch {
		var b []byte
		last := min(n+batch, want) - 1
		for i := n; i <= last; i++ {
			r, flags := request(uint32(i)), uint16(unix.NLM_F_REQUEST|unix.NLM_F_CREATE)
			if i == last {
				flags |= unix.NLM_F_ACK
			}
			b = binary.NativeEndian.AppendUint32(b, uint32(unix.NLMSG_HDRLEN+len(r.body)))
			b = binary.NativeEndian.AppendUint16(b, r.typ)
			b = binary.NativeEndian.AppendUint16(b, flags)
			b = binary.NativeEndian.AppendUint32(b, uint32(i))
			b = append(append(b, 0, 0, 0, 0), r.body...)
		}
		kernel := &unix.SockaddrNetlink{Family: unix.AF_NETLINK}
		if err := unix.Sendto(fd, b, 0, kernel); err != nil {
			return fmt.Errorf("failed after %d requests: %w", n, err)
		}
		err := awaitAck(fd, uint32(last))
		if errors.Is(err, unix.ENOBUFS) || errors.Is(err, unix.ENOMEM) { // the table is full
			return nil
		}
		if err != nil {
			return fmt.Errorf("failed after %d requests: %w", n, err)
		}
	}
	return nil
}

// awaitAck waits for the acknowledgement of the request with the given sequence number.
func awaitAck(fd int, number uint32) error {
	b := make([]byte, 1<<16)
	for {
		n, _, err := unix.Recvfrom(fd, b, 0)
		if err != nil {
			return err
		}
		all, err := syscall.ParseNetlinkMessage(b[:n])
		if err != nil {
			return err
		}
		for _, m := range all {
			if m.Header.Type != unix.NLMSG_ERROR || m.Header.Seq != number {
				continue
			}
			if code := int32(binary.NativeEndian.Uint32(m.Data)); code != 0 {
				return unix.Errno(-code)
			}
			return nil
		}
	}
}

func attribute(typ uint16, values ...[]byte) []byte {
	v := slices.Concat(values...)
	b := binary.NativeEndian.AppendUint16(nil, uint16(4+len(v)))
	b = append(binary.NativeEndian.AppendUint16(b, typ), v...)
	return append(b, make([]byte, -len(v)&3)...)
}

// newFlow returns the request that creates the nth conntrack entry
// (linux/netfilter/nfnetlink_conntrack.h).
func newFlow(n uint32) netlinkRequest {
	const ( // attributes
		orig, reply, status, timeout  = 1, 2, 3, 7
		addrs, proto, src, dst        = 1, 2, 1, 2
		number, srcPort, dstPort      = 1, 2, 3
		seenReply, assured, confirmed = 1 << 1, 1 << 2, 1 << 3
	)
	from, to := []byte{198, 18, 0, 1}, binary.BigEndian.AppendUint32(nil, 198<<24|19<<16|n>>12)
	sport, dport := binary.BigEndian.AppendUint16(nil, uint16(20000+n&0xfff)), []byte{0, 9}
	tuple := func(typ uint16, from, to, sport, dport []byte) []byte {
		return attribute(typ|unix.NLA_F_NESTED,
			attribute(addrs|unix.NLA_F_NESTED, attribute(src, from), attribute(dst, to)),
			attribute(proto|unix.NLA_F_NESTED, attribute(number, []byte{unix.IPPROTO_UDP}),
				attribute(srcPort, sport), attribute(dstPort, dport)))
	}
	return netlinkRequest{unix.NFNL_SUBSYS_CTNETLINK << 8, slices.Concat(
		[]byte{unix.AF_INET, 0, 0, 0},
		tuple(orig, from, to, sport, dport), tuple(reply, to, from, dport, sport),
		attribute(status, []byte{0, 0, 0, seenReply | assured | confirmed}),
		attribute(timeout, []byte{0, 0, 2, 88}), // ten minutes
	)}
}

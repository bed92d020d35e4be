package hostinfo

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/arp"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// askEvery is how often Listen asks for each address.
const askEvery = time.Second

// Listen reports who on a bridge says that it has one of the addresses, until ctx ends. It asks,
// too, so that one who says nothing by itself is found. The first report is the zero value: nothing
// is missed from then on. Any goroutine may call it.
func (h *Host) Listen(
	ctx context.Context, at datapath.ListenPoint, heard func(datapath.Announced),
) error {
	socket, err := listenAt(h.places, at, arp.Filter)
	if err != nil {
		return fmt.Errorf("listen for addresses on %s/%s: %w", at.NS, at.Link, err)
	}
	defer context.AfterFunc(ctx, func() { socket.Close() })()
	defer socket.Close()
	heard(datapath.Announced{})
	next := time.Time{}
	for b := make([]byte, 128); ctx.Err() == nil; {
		if now := time.Now(); now.After(next) {
			next = now.Add(askEvery)
			for _, ip := range at.Addrs {
				own := slices.IndexFunc(at.From, func(a netip.Addr) bool {
					return a.Is4() == ip.Is4()
				})
				if own >= 0 {
					_, _ = socket.Write(arp.Ask(ip, at.From[own], at.MAC)) // it is asked again
				}
			}
			if err := socket.SetReadDeadline(next); err != nil {
				return err
			}
		}
		n, err := socket.Read(b)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			continue
		}
		if err != nil {
			return cmp.Or(ctx.Err(), err)
		}
		if a, ok := arp.Read(b[:n]); ok && slices.Contains(at.Addrs, a.IP) {
			heard(a)
		}
	}
	return ctx.Err()
}

// listenAt opens a socket at a link, for the frames that a filter picks and to send. It does not
// hear what the host sends.
func listenAt(
	places netns.Places, at datapath.ListenPoint, filter []unix.SockFilter,
) (socket *os.File, err error) {
	f, err := places.Open(at.NS)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	err = netns.Do(f, func() error {
		link, err := net.InterfaceByName(at.Link)
		if err != nil {
			return err
		}
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC,
			0)
		if err != nil {
			return err
		}
		socket = os.NewFile(uintptr(fd), "packets of "+at.Link)
		const ignoreOutgoing = 23 // PACKET_IGNORE_OUTGOING
		return errors.Join(
			unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
				&unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}),
			unix.SetsockoptInt(fd, unix.SOL_PACKET, ignoreOutgoing, 1),
			unix.Bind(fd, &unix.SockaddrLinklayer{
				Protocol: network16(unix.ETH_P_ALL), Ifindex: link.Index,
			}),
		)
	})
	if err != nil && socket != nil {
		socket.Close()
	}
	return socket, err
}

// network16 is a number whose bytes are in network order in memory.
func network16(v uint16) uint16 { return binary.NativeEndian.Uint16([]byte{byte(v >> 8), byte(v)}) }

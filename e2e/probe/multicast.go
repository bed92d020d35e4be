//go:build linux

package probe

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// groupPort is the UDP port on which subscribe listens.
const groupPort = 7100

// subscribe FILE GROUP...: joins multicast groups on eth0, and appends each datagram that arrives on
// groupPort to FILE as a line, until it is killed. It prints a line once it is listening.
func subscribe(args []string) error {
	out, err := os.OpenFile(args[0], os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	link, err := net.InterfaceByName("eth0")
	if err != nil {
		return err
	}
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM, 0) // for both families
	if err == nil {
		err = unix.Bind(fd, &unix.SockaddrInet6{Port: groupPort})
	}
	if err != nil {
		return err
	}
	for _, s := range args[1:] {
		if group := netip.MustParseAddr(s); group.Is4() {
			err = unix.SetsockoptIPMreqn(fd, unix.IPPROTO_IP, unix.IP_ADD_MEMBERSHIP,
				&unix.IPMreqn{Multiaddr: group.As4(), Ifindex: int32(link.Index)})
		} else {
			err = unix.SetsockoptIPv6Mreq(fd, unix.IPPROTO_IPV6, unix.IPV6_JOIN_GROUP,
				&unix.IPv6Mreq{Multiaddr: group.As16(), Interface: uint32(link.Index)})
		}
		if err != nil {
			return fmt.Errorf("failed to join %s: %w", s, err)
		}
	}
	fmt.Println("listening on port", groupPort)
	for b := make([]byte, 200); ; {
		n, err := unix.Read(fd, b)
		if err == nil {
			_, err = fmt.Fprintf(out, "%s\n", b[:n])
		}
		if err != nil && err != unix.EINTR {
			return err
		}
	}
}

// publish TEXT COUNT INTERVAL ADDRESS:PORT...: sends COUNT datagrams with "TEXT ADDRESS:PORT" to each
// destination. A COUNT of 0 sends until it is interrupted. It prints the number sent to each.
func publish(args []string) error {
	count, err := strconv.Atoi(args[1])
	if err != nil {
		return err
	}
	interval, err := time.ParseDuration(args[2])
	if err != nil {
		return err
	}
	c, err := net.ListenUDP("udp", nil) // allows broadcast
	if err != nil {
		return err
	}
	stop, cancel := signal.NotifyContext(context.Background(), os.Interrupt)
	defer cancel()
	sent := 0
	for ; (count == 0 || sent < count) && stop.Err() == nil; sent++ {
		for _, to := range args[3:] {
			if _, err := c.WriteToUDPAddrPort([]byte(args[0]+" "+to), netip.MustParseAddrPort(to)); err != nil {
				return err
			}
		}
		time.Sleep(interval)
	}
	fmt.Println(sent)
	return nil
}

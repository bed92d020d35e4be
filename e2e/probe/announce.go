//go:build linux

package probe

import (
	"fmt"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/frames"
)

// announce DEV ADDR...: announces on the link that this workload has taken over the addresses.
func announce(args []string) error {
	link, err := net.InterfaceByName(args[0])
	if err != nil {
		return err
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	for _, s := range args[1:] {
		ip, err := netip.ParseAddr(s)
		if err != nil {
			return err
		}
		if err := unix.Sendto(fd, frames.Announcement(link.HardwareAddr, ip), 0, &unix.SockaddrLinklayer{
			Ifindex: link.Index, Halen: 6,
		}); err != nil {
			return fmt.Errorf("failed to announce %s: %w", ip, err)
		}
	}
	return nil
}

package gossip

import (
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/sys/unix"
)

// sendUnfragmented sends a packet that neither this host nor a router may fragment.
func (m *membership) sendUnfragmented(at netip.AddrPort, b []byte) {
	to := memberlist.Address{Addr: hostPort(at), Name: nameUnfragmented}
	_ = m.list.SendToAddress(to, b) // an error counts as a lost packet
}

// WriteUnfragmented implements wire. It uses the gossip socket, so that the packet takes the same
// route, and so that the kernel accepts an ICMP error about it.
func (t *transport) WriteUnfragmented(b []byte, addr string) (sent time.Time, err error) {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return sent, err
	}
	raw, err := t.udp.SyscallConn()
	if err != nil {
		return sent, err
	}

	level, option, probe := unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_PROBE
	if to.Addr().Is6() {
		level, option, probe = unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_PROBE
	}

	// The option applies to the whole socket, so no other packet may be sent until it is restored.
	t.udpOptionMu.Lock()
	defer t.udpOptionMu.Unlock()
	controlErr := raw.Control(func(fd uintptr) {
		err = withSocketOption(int(fd), level, option, probe, func() error {
			_, err := t.udp.WriteToUDPAddrPort(b, to)
			return err
		})
	})
	if controlErr != nil {
		return sent, controlErr
	}
	return time.Now(), err
}

// withSocketOption calls do with an integer socket option set to value, and then restores it.
func withSocketOption(fd, level, option, value int, do func() error) error {
	previous, err := unix.GetsockoptInt(fd, level, option)
	if err != nil {
		return err
	}
	if err := unix.SetsockoptInt(fd, level, option, value); err != nil {
		return err
	}

	err = do()
	_ = unix.SetsockoptInt(fd, level, option, previous) // the same call has just succeeded
	return err
}

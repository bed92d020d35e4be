package gossip

import (
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/sys/unix"
)

// unfragmented takes the place of the recipient's name, which is the only thing that memberlist
// passes to its transport along with a packet and its address.
const unfragmented = "unfragmented"

// sendUnfragmented sends a packet that neither this host nor a router may fragment.
func (m *membership) sendUnfragmented(at netip.AddrPort, b []byte) {
	_ = m.list.SendToAddress(memberlist.Address{Addr: hostPort(at), Name: unfragmented}, b) // like a loss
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
	t.writing.Lock()
	defer t.writing.Unlock()
	if closed := raw.Control(func(fd uintptr) {
		var before int
		if before, err = unix.GetsockoptInt(int(fd), level, option); err != nil {
			return
		}
		if err = unix.SetsockoptInt(int(fd), level, option, probe); err != nil {
			return
		}
		_, err = t.udp.WriteToUDPAddrPort(b, to)
		_ = unix.SetsockoptInt(int(fd), level, option, before) // the same call has just succeeded
	}); closed != nil {
		return sent, closed
	}
	return time.Now(), err
}

//go:build linux

package lab

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Router is a wide-area path between all hosts of a lab. The switch routes their packets through a
// TUN device, because the kernel may lack netem.
type Router struct {
	lab     *Lab
	tun     *os.File
	running sync.WaitGroup

	delay   atomic.Int64  // one way, in nanoseconds
	largest atomic.Int64  // larger packets are dropped silently; 0 means no limit
	synPort atomic.Uint32 // the next SYN to this port is dropped
}

const routerLink = "wan"

// Route sends all traffic between the hosts through a Router, which the caller must close before
// the lab. Partitions and loss do not apply to routed traffic.
func (l *Lab) Route(ipv6 bool) (*Router, error) {
	r := &Router{lab: l}
	err := inNetNS(l.sw, func() (err error) {
		if r.tun, err = openTUN(routerLink); err != nil {
			return err
		}
		return runWithStdin("", "sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1",
			"net.ipv4.conf.all.rp_filter=0", "net.ipv4.conf."+routerLink+".rp_filter=0")
	})
	if err == nil {
		err = r.addRoutes(ipv6)
	}
	if err != nil {
		r.tun.Close()
		return nil, fmt.Errorf("lab: failed to create the router: %w", err)
	}
	queue := make(chan delayedPacket, 1<<14)
	r.running.Go(func() { r.read(queue) })
	r.running.Go(func() {
		for p := range queue {
			time.Sleep(time.Until(p.due))
			_, _ = r.tun.Write(p.data) // a failure is a lost packet
		}
	})
	return r, nil
}

func openTUN(name string) (*os.File, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	request, err := unix.NewIfreq(name)
	if err == nil {
		request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	}
	if err != nil {
		unix.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}

// addRoutes makes the switch the next hop between any two hosts.
func (r *Router) addRoutes(ipv6 bool) error {
	s := fmt.Sprintf("link set %s mtu 65535 txqueuelen 10000 up\n", routerLink) +
		fmt.Sprintf("route add default dev %s table 100\nrule add iif br0 table 100\n", routerLink)
	if ipv6 {
		s += fmt.Sprintf("addr replace %s dev br0 nodad\nroute add ::/0 dev %s table 100\n", addr6(254), routerLink)
	}
	err := ipBatch(r.lab.sw, s)
	if err == nil && ipv6 {
		err = inNetNS(r.lab.sw, func() error {
			return runWithStdin("rule add iif br0 table 100\n", "ip", "-6", "-batch", "-")
		})
	}
	if err != nil {
		return err
	}
	return r.routeHosts(ipv6)
}

// SetAddr is like Lab.SetAddr, but keeps the host's traffic passing through the router.
func (r *Router) SetAddr(h *Host, a netip.Addr) error {
	if err := h.setAddr(a); err != nil {
		return err
	}
	return r.routeHosts(false)
}

// routeHosts adds host routes between the hosts that are connected to the switch.
func (r *Router) routeHosts(ipv6 bool) error {
	hosts := slices.DeleteFunc(slices.Clone(r.lab.hosts), (*Host).BehindRouter)
	for _, h := range hosts {
		var b strings.Builder
		for _, to := range hosts {
			if to == h {
				continue
			}
			fmt.Fprintf(&b, "route replace %s via %s\n", to.Addr(), addr4(254).Addr())
			if ipv6 {
				fmt.Fprintf(&b, "route replace %s via %s\n", to.Addr6(), addr6(254).Addr())
			}
		}
		if err := h.ip(b.String()); err != nil {
			return err
		}
	}
	return nil
}

type delayedPacket struct {
	data []byte
	due  time.Time
}

// read queues the packets that are not dropped, until the device is closed.
func (r *Router) read(queue chan<- delayedPacket) {
	defer close(queue)
	for buf := make([]byte, 1<<16); ; {
		n, err := r.tun.Read(buf)
		if err != nil {
			return
		}
		if !r.drops(buf[:n]) {
			queue <- delayedPacket{append([]byte(nil), buf[:n]...), time.Now().Add(time.Duration(r.delay.Load()))}
		}
	}
}

func (r *Router) drops(p []byte) bool {
	if largest := r.largest.Load(); largest > 0 && int64(len(p)) > largest {
		return true
	}
	const plainIPv4, protocol, port, flags, syn = 0x45, 9, 20 + 2, 20 + 13, 2
	return len(p) > flags && p[0] == plainIPv4 && p[protocol] == unix.IPPROTO_TCP && p[flags] == syn &&
		r.synPort.CompareAndSwap(uint32(binary.BigEndian.Uint16(p[port:])), 0)
}

// SetRoundTrip delays each packet by half of d.
func (r *Router) SetRoundTrip(d time.Duration) { r.delay.Store(int64(d / 2)) }

// SetMTU sets the path MTU. Larger packets are fragmented or rejected with an ICMP error.
func (r *Router) SetMTU(mtu int) error {
	return ipBatch(r.lab.sw, fmt.Sprintf("link set %s mtu %d\n", routerLink, mtu))
}

// DropAbove drops packets larger than size bytes, without an ICMP error. 0 disables it.
func (r *Router) DropAbove(size int) { r.largest.Store(int64(size)) }

// DropSYN drops the next IPv4 SYN to a TCP port. The returned function reports whether it has.
func (r *Router) DropSYN(port uint16) (dropped func() bool) {
	r.synPort.Store(uint32(port))
	return func() bool { return r.synPort.Load() == 0 }
}

// Close stops the router, which disconnects the hosts from each other.
func (r *Router) Close() {
	r.tun.Close()
	r.running.Wait()
}

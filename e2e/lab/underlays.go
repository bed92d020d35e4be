//go:build linux

package lab

import (
	"fmt"
	"io"
	"net/netip"
	"os"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// Tunnel connects two hosts through tun devices with the given name, as a user-space VPN does. The
// devices are up and have no addresses. They exist until remove is called.
func (l *Lab) Tunnel(name string, a, b *Host) (remove func(), err error) {
	near, err := a.openTun(name)
	if err != nil {
		return nil, err
	}
	far, err := b.openTun(name)
	if err != nil {
		near.Close()
		return nil, err
	}
	var pumps sync.WaitGroup
	pumps.Go(func() { pump(near, far) })
	pumps.Go(func() { pump(far, near) })
	return sync.OnceFunc(func() {
		near.Close()
		far.Close()
		pumps.Wait()
	}), nil
}

// pump copies packets until from is closed.
func pump(to io.Writer, from io.Reader) {
	for b := make([]byte, 1<<16); ; {
		n, err := from.Read(b)
		if err != nil {
			return
		}
		_, _ = to.Write(b[:n]) // fails while the device is down
	}
}

func (h *Host) openTun(name string) (f *os.File, err error) {
	err = InNetNS(h.nsPath(), func() error {
		req, err := unix.NewIfreq(name)
		if err != nil {
			return err
		}
		fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
		if err != nil {
			return err
		}
		req.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, req); err != nil {
			unix.Close(fd)
			return err
		}
		f = os.NewFile(uintptr(fd), name)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("lab: failed to create %s on %s: %w", name, h.Name(), err)
	}
	if err := h.ip("link set " + name + " up\n"); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// Instance is a host in a cloud.
type Instance struct {
	*Host
	Private netip.Addr // in 10.0.0.0/24
	Public  netip.Addr // in 203.0.113.0/24
}

// Cloud moves hosts from the switch to a private network behind router. The router translates
// between each host's private and public address (1:1 NAT), and does not forward packets between
// two of its public addresses (no hairpin NAT). The routers of all clouds reach each other through
// the switch.
func (l *Lab) Cloud(router *Host, instances ...Instance) error {
	const gateway = "10.0.0.254"
	links := "link add lan type bridge forward_delay 0\naddr add " + gateway + "/24 dev lan\nlink set lan up\n" +
		"route add 203.0.113.0/24 dev eth0\n"
	var rules strings.Builder
	rules.WriteString("add table ip cloud\n" +
		"add chain ip cloud in { type nat hook prerouting priority -100; }\n" +
		"add chain ip cloud out { type nat hook postrouting priority 100; }\n" +
		"add chain ip cloud input { type filter hook input priority 0; }\n" +
		"add rule ip cloud input ip daddr 203.0.113.0/24 drop\n")
	for _, i := range instances {
		if err := ipBatch(l.sw, fmt.Sprintf("link set %s netns %s\n", i.port(), router.nsPath())); err != nil {
			return err
		}
		links += fmt.Sprintf("link set %s master lan up\naddr add %s/32 dev eth0\n", i.port(), i.Public)
		fmt.Fprintf(&rules, "add rule ip cloud in iifname eth0 ip daddr %s dnat to %s\n", i.Public, i.Private)
		fmt.Fprintf(&rules, "add rule ip cloud out oifname eth0 ip saddr %s snat to %s\n", i.Private, i.Public)
	}
	if err := router.ip(links); err != nil {
		return err
	}
	err := InNetNS(router.nsPath(), func() error {
		if err := disableBridgeNetfilter(); err != nil {
			return err
		}
		if err := os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0); err != nil {
			return err
		}
		return runWithStdin(rules.String(), "nft", "-f", "-")
	})
	if err != nil {
		return fmt.Errorf("lab: failed to configure NAT on %s: %w", router.Name(), err)
	}
	for _, i := range instances {
		at := netip.PrefixFrom(i.Private, 24)
		if err := i.ip(fmt.Sprintf("addr flush dev eth0 scope global\naddr add %s dev eth0\nroute replace default via %s\n", at, gateway)); err != nil {
			return err
		}
		i.mu.Lock()
		i.addr, i.router = at, router
		i.mu.Unlock()
	}
	return nil
}

// SharesCloud reports whether two hosts are in the same cloud.
func (h *Host) SharesCloud(other *Host) bool {
	routerOf := func(h *Host) *Host {
		h.mu.Lock()
		defer h.mu.Unlock()
		return h.router
	}
	return routerOf(h) != nil && routerOf(h) == routerOf(other)
}

//go:build linux

package resolver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// dockerResolver is the address of Docker's embedded DNS server in each container. heddle
// intercepts its queries and forwards those that it cannot answer (decision 14).
var dockerResolver = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 11}), dnsPort)

// containers returns the clients that are Docker containers, by listener ID.
func containers(t *zone.Table) map[overlay.NetworkID]*zone.Client {
	all := map[overlay.NetworkID]*zone.Client{}
	for _, client := range t.Clients() {
		if client.Namespace.Inode != 0 && (t.IsEngineOwned(client.Namespace) ||
			strings.HasSuffix(path.Dir(client.Namespace.Path), "/docker/netns")) { // attached manually
			all[containerID(client)] = client
		}
	}
	return all
}

// containerID returns the ID of a container's listener. Paths in /proc all have the same last
// element, so the inode is used for those.
func containerID(client *zone.Client) overlay.NetworkID {
	if strings.HasPrefix(client.Namespace.Path, "/proc/") {
		return overlay.NetworkID(fmt.Sprint("inode-", client.Namespace.Inode))
	}
	return overlay.NetworkID(path.Base(client.Namespace.Path))
}

// standalone returns the clients that have neither a heddle gateway nor Docker's resolver, by
// listener ID.
func standalone(t *zone.Table) map[overlay.NetworkID]*zone.Client {
	all, inContainers := map[overlay.NetworkID]*zone.Client{}, containers(t)
	for _, client := range t.Clients() {
		if client.UsesLoopback() && inContainers[containerID(client)] != client {
			all[overlay.NetworkID(fmt.Sprintf("in-%s-%d", path.Base(client.Namespace.Path),
				client.Namespace.Inode))] = client
		}
	}
	return all
}

// forStandalone returns a listener on the loopback address of a workload's namespace.
func (r *Resolver) forStandalone(ns datapath.NS) *listener {
	return &listener{
		server:    dns.NewServerInside(ns, r.cfg.Servers, r.counts, r.cfg.Log),
		temporary: ns.Inode != 0,
		redirect:  &redirect{ns: ns, from: netip.AddrPortFrom(zone.Loopback, dnsPort)},
	}
}

// forContainer returns a listener that answers ahead of Docker's resolver.
func (r *Resolver) forContainer(ns datapath.NS) *listener {
	return &listener{server: r.serverInside(ns), redirect: &redirect{ns: ns, from: dockerResolver}}
}

// forwardFrom holds the source addresses of queries that are forwarded to Docker's resolver. From
// 127.0.0.1 they could share a conntrack entry with a query of the container that uses the same
// source port, and one of the two would reach the wrong resolver.
var forwardFrom = map[string]net.Addr{
	"udp": &net.UDPAddr{IP: zone.Loopback.AsSlice()},
	"tcp": &net.TCPAddr{IP: zone.Loopback.AsSlice()},
}

// serverInside returns a server for one container that forwards to Docker's resolver.
func (r *Resolver) serverInside(ns datapath.NS) *dns.Server {
	mark := func(_, _ string, c syscall.RawConn) (err error) {
		cerr := c.Control(func(fd uintptr) {
			err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, nft.EngineMark)
		})
		return errors.Join(err, cerr)
	}
	return dns.NewServerInside(ns, dns.Chained{
		Addr: dockerResolver,
		Dial: func(ctx context.Context, network string, at netip.AddrPort) (c net.Conn, err error) {
			f, err := netns.Open(ns.Path, ns.Inode)
			if err != nil {
				return nil, err
			}
			defer f.Close()
			dialer := net.Dialer{Control: mark, LocalAddr: forwardFrom[network]}
			err = netns.Do(f, func() (err error) {
				c, err = dialer.DialContext(ctx, network, at.String())
				return err
			})
			return c, err
		},
	}, r.counts, r.cfg.Log).WithGate(r.cfg.Policies, r.cfg.Servers)
}

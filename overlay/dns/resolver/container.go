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

// containerClients returns the clients that are Docker containers, by listener ID.
func containerClients(t *zone.Table) map[overlay.NetworkID]*zone.Client {
	all := map[overlay.NetworkID]*zone.Client{}
	for _, client := range t.Clients() {
		if isDockerNamespace(t, client.Namespace) {
			all[containerID(client)] = client
		}
	}
	return all
}

func isDockerNamespace(t *zone.Table, ns datapath.NS) bool {
	if ns.Inode == 0 {
		return false
	}
	// The path identifies a container that was attached manually.
	return t.IsEngineOwned(ns) || strings.HasSuffix(path.Dir(ns.Path), "/docker/netns")
}

// containerID returns the ID of a container's listener. Paths in /proc all have the same last
// element, so the inode is used for those.
func containerID(client *zone.Client) overlay.NetworkID {
	if strings.HasPrefix(client.Namespace.Path, "/proc/") {
		return overlay.NetworkID(fmt.Sprint("inode-", client.Namespace.Inode))
	}
	return overlay.NetworkID(path.Base(client.Namespace.Path))
}

// standaloneClients returns the clients that have neither a heddle gateway nor Docker's resolver,
// by listener ID.
func standaloneClients(t *zone.Table) map[overlay.NetworkID]*zone.Client {
	containers := containerClients(t)
	all := map[overlay.NetworkID]*zone.Client{}
	for _, client := range t.Clients() {
		if client.UsesLoopback() && containers[containerID(client)] != client {
			id := fmt.Sprintf("in-%s-%d", path.Base(client.Namespace.Path), client.Namespace.Inode)
			all[overlay.NetworkID(id)] = client
		}
	}
	return all
}

// newStandaloneListener returns a listener on the loopback address of a workload's namespace.
func (r *Resolver) newStandaloneListener(ns datapath.NS) *listener {
	return &listener{
		server:    dns.NewServerInside(ns, overridable(r.cfg.Servers), r.counts, r.cfg.Log).WithHostRoutes(r.cfg.HostDNS.Routes),
		temporary: ns.Inode != 0,
		redirect:  &redirect{ns: ns, from: netip.AddrPortFrom(zone.Loopback, dnsPort)},
	}
}

// newContainerListener returns a listener that answers ahead of Docker's resolver.
func (r *Resolver) newContainerListener(ns datapath.NS) *listener {
	docker := &dockerPorts{own: map[string]uint16{}, isPort53: !nft.HasResolverFallback()}
	addrs := &liveAddrs{ns: ns}
	upstream := dns.Chained{Addr: dockerResolver, Dial: dockerDialer(ns, docker), Recent: r.recentReplies(addrs)}
	server := dns.NewServerInside(ns, upstream, r.counts, r.cfg.Log).WithHostRoutes(r.cfg.HostDNS.Routes)
	return &listener{
		server:   server.WithGate(r.cfg.Policies, r.cfg.Servers).WithEngine(r.dockerEngine(addrs, docker)),
		addrs:    addrs,
		docker:   docker,
		redirect: &redirect{ns: ns, from: dockerResolver},
	}
}

// forwardFrom holds the source addresses of queries that are forwarded to Docker's resolver. From
// 127.0.0.1 they could share a conntrack entry with a query of the container that uses the same
// source port, and one of the two would reach the wrong resolver.
var forwardFrom = map[string]net.Addr{
	"udp": &net.UDPAddr{IP: zone.Loopback.AsSlice()},
	"tcp": &net.TCPAddr{IP: zone.Loopback.AsSlice()},
}

// maxDials limits the threads that one container's queries occupy: each dial needs its own.
const maxDials = 4

// dialerInside returns a function that connects to the engine's resolver from a container's namespace.
func dialerInside(ns datapath.NS) dns.Dial { return dockerDialer(ns, nil) }

// dockerDialer is like dialerInside, but asks docker for the port of dockerResolver, unless it is nil.
func dockerDialer(ns datapath.NS, docker *dockerPorts) dns.Dial {
	dials := make(chan struct{}, maxDials)
	return func(ctx context.Context, network string, server netip.AddrPort) (conn net.Conn, err error) {
		select {
		case dials <- struct{}{}:
			defer func() { <-dials }()
		case <-ctx.Done():
			return nil, ctx.Err()
		}

		nsFile, err := netns.Open(ns.Path, ns.Inode)
		if err != nil {
			return nil, err
		}
		defer nsFile.Close()

		enter := netns.Do
		if network == "udp" { // connecting does not block
			enter = netns.Visit
		}
		dialer := net.Dialer{Control: setEngineMark}
		if server == dockerResolver {
			dialer.LocalAddr = forwardFrom[network]
		}
		err = enter(nsFile, func() (err error) {
			if docker != nil {
				server = docker.find(network)
			}
			conn, err = dialer.DialContext(ctx, network, server.String())
			return err
		})
		return conn, err
	}
}

// setEngineMark exempts a socket's queries from the redirect to heddle.
func setEngineMark(_, _ string, c syscall.RawConn) (err error) {
	controlErr := c.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, nft.EngineMark)
	})
	return errors.Join(err, controlErr)
}

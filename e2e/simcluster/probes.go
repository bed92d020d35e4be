//go:build linux

package simcluster

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/fleet"
	"github.com/heddle-net/heddle/e2e/lab"
)

// answerProbes stands in for the peers' kernels until the returned socket is closed. Otherwise the
// daemons would take every peer that they probe for unreachable.
func answerProbes(h *lab.Host) (*ipv4.PacketConn, error) {
	var socket net.PacketConn
	if err := lab.InNetNS(h.Path("/proc/1/ns/net"), func() (err error) {
		socket, err = net.ListenPacket("udp4", fmt.Sprint(":", lab.VXLANPort))
		return err
	}); err != nil {
		return nil, err
	}
	conn := ipv4.NewPacketConn(socket)
	if err := conn.SetControlMessage(ipv4.FlagDst, true); err != nil {
		conn.Close()
		return nil, err
	}

	go func() {
		for buf := make([]byte, 1500); ; {
			n, arrival, from, err := conn.ReadFrom(buf)
			if err != nil {
				return
			}
			if reply := echoReply(buf[:n]); reply != nil {
				to := &net.UDPAddr{IP: from.(*net.UDPAddr).IP, Port: lab.VXLANPort}
				_, _ = conn.WriteTo(reply, &ipv4.ControlMessage{Src: arrival.Dst}, to) // the daemon counts a loss
			}
		}
	}()
	return conn, nil
}

// echoReply returns the answer to a VXLAN packet with an ICMPv6 echo request, and nil for any other.
func echoReply(p []byte) []byte {
	const dstMAC, srcMAC, etherType, nextHeader, srcIP, dstIP, icmp, checksum = 8, 14, 20, 28, 30, 46, 62, 64
	const request, reply = 128, 129
	isIPv6 := len(p) >= icmp+8 && binary.BigEndian.Uint16(p[etherType:]) == unix.ETH_P_IPV6
	if !isIPv6 || p[nextHeader] != unix.IPPROTO_ICMPV6 || p[icmp] != request {
		return nil
	}

	p = slices.Concat(p[:dstMAC], p[srcMAC:etherType], p[dstMAC:srcMAC], p[etherType:srcIP], p[dstIP:icmp], p[srcIP:dstIP], p[icmp:])
	p[icmp] = reply
	sum := uint32(^binary.BigEndian.Uint16(p[checksum:])) + (reply-request)<<8 // RFC 1624
	binary.BigEndian.PutUint16(p[checksum:], ^uint16(sum+sum>>16))
	return p
}

// Probing is what the worker spends on its data paths.
type Probing struct {
	PerSecond float64
	CPU       float64 // of the whole daemon, in percent of a core
}

// Probing measures the worker for a period in which a workload sends a datagram every second to each
// of some peers.
func (c *Cluster) Probing(ctx context.Context, peers int, period time.Duration) (Probing, error) {
	const warmUp = 5 * time.Second
	to, err := c.onePerPeer(ctx)
	if err != nil {
		return Probing{}, err
	}
	if err := c.sendTo(ctx, to[:peers], warmUp); err != nil {
		return Probing{}, err
	}
	return c.probingDuring(ctx, func() error { return c.sendTo(ctx, to[:peers], period) })
}

// AwaitNoProbes waits until the worker has stopped probing, which it does only for working paths.
func (c *Cluster) AwaitNoProbes(ctx context.Context) error {
	return cluster.Eventually(ctx, patience, func(ctx context.Context) error {
		p, err := c.probingDuring(ctx, func() error { return fleet.Sleep(ctx, 2*time.Second) })
		if err == nil && p.PerSecond > 0 {
			return fmt.Errorf("the worker sends %.1f probes a second without any traffic", p.PerSecond)
		}
		return err
	})
}

func (c *Cluster) probingDuring(ctx context.Context, fn func() error) (Probing, error) {
	began := time.Now()
	before, err := c.probesSent(ctx)
	if err != nil {
		return Probing{}, err
	}
	usage, err := fleet.Measure(fleet.DaemonPIDs([]*lab.Host{c.Worker}), fn)
	if err != nil {
		return Probing{}, err
	}
	after, err := c.probesSent(ctx)
	return Probing{PerSecond: (after - before) / time.Since(began).Seconds(), CPU: usage[c.Worker].CPU}, err
}

func (c *Cluster) probesSent(ctx context.Context) (float64, error) {
	const name = "heddle_data_path_probes_total"
	metrics, err := cluster.Metrics(ctx, c.Worker)
	sent, ok := metrics[name]
	if err == nil && !ok {
		return 0, fmt.Errorf("the worker has no metric %s; leave this step out for an older version", name)
	}
	return sent, err
}

// onePerPeer returns the IPv4 address of an endpoint on each peer.
func (c *Cluster) onePerPeer(ctx context.Context) (addrs []netip.Addr, err error) {
	endpoints, err := c.peers.endpoints(ctx)
	seen := map[netip.Addr]bool{}
	for _, e := range endpoints {
		if !seen[e.VTEP] {
			seen[e.VTEP], addrs = true, append(addrs, e.IPs[0])
		}
	}
	if want := c.Nodes - Daemons; err == nil && len(addrs) < want {
		return nil, fmt.Errorf("only %d of %d peers have an endpoint; use more endpoints", len(addrs), want)
	}
	return addrs, err
}

func (c *Cluster) sendTo(ctx context.Context, addrs []netip.Addr, period time.Duration) error {
	if len(addrs) == 0 {
		return fleet.Sleep(ctx, period)
	}
	return lab.InNetNS(c.Worker.Path("/run/netns/local1"), func() error {
		conn, err := net.ListenUDP("udp4", nil)
		if err != nil {
			return err
		}
		defer conn.Close()

		tick := time.Tick(time.Second / time.Duration(len(addrs)))
		for i, end := 0, time.Now().Add(period); (<-tick).Before(end) && ctx.Err() == nil; i++ {
			if _, err := conn.WriteToUDPAddrPort([]byte("x"), netip.AddrPortFrom(addrs[i%len(addrs)], 90)); err != nil {
				return err
			}
		}
		return ctx.Err()
	})
}

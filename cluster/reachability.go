package cluster

import (
	"bytes"
	"context"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay"
)

// greetTrips covers TCP, TLS and a request, with one round trip to spare.
const greetTrips = 4

// ProbePorts checks whether this manager can reach the calling NATed node. It dials the other ports only
// after the node has proven its identity on the control port. See docs/dev/decisions/0106.
func (ns *nodes) ProbePorts(ctx context.Context, r rpc.PortsRequest) (reply rpc.PortsReply, err error) {
	v, caller := ns.state.View(), rpc.CallerOf(ctx)
	row := v.Nodes[caller.Node]
	if !row.NATed() || !r.DataPath.IsGlobalUnicast() || r.DataPath.Is6() != v.Params.DataPath6 {
		return reply, overlay.Errorf(overlay.Invalid,
			"cannot probe node %s at %s: that needs a NATed node, and an address in the cluster's family", row.Name, r.DataPath)
	}

	record, hasRecord := ns.Observer.Record(row.ID)
	own, hasOwn := ns.Observer.Record(ns.Self)
	byDetour := overlay.IsRelayedAddr(caller.From) || caller.From == overlay.InnerAddr(record.Cluster, row.ID)
	if !hasRecord || !hasOwn || byDetour {
		return reply, overlay.Errorf(overlay.Unavailable, "node %s has no direct contact with this manager yet", row.Name)
	}
	if isBehindNAT(record, own, r.Advertise, caller.From) {
		return rpc.PortsReply{BehindNAT: true}, nil
	}
	if err := ns.checkUnclaimed(r.DataPath); err != nil {
		return reply, err
	}

	control := netip.AddrPortFrom(r.Advertise, row.Control.Port())
	greetCtx, cancel := context.WithTimeout(ctx, ns.Latency.Extend(dialBackTimeout, greetTrips))
	defer cancel()
	if _, err := rpc.Greet(greetCtx, ns.Credentials, row.ID, control); err != nil {
		return rpc.PortsReply{Blocked: []rpc.Blocked{{Proto: "tcp", Addr: control, Err: reasonOf(err)}}}, nil
	}

	gossip := netip.AddrPortFrom(r.Advertise, row.Gossip.Port())
	ports := []rpc.Blocked{
		{Proto: "tcp", Addr: gossip},
		{Proto: "udp", Addr: gossip},
		{Proto: "udp", Addr: netip.AddrPortFrom(r.DataPath, v.Params.DataPathPort)},
	}
	if r.WireGuard && record.WireGuard != nil {
		for _, t := range record.WireGuard.Tunnels {
			ports = append(ports, rpc.Blocked{Proto: "udp", Addr: netip.AddrPortFrom(r.DataPath, t.Port)})
		}
	}

	reply.Blocked = findBlocked(ctx, ports, func(ctx context.Context, port rpc.Blocked) error {
		if port.Proto == "udp" {
			return awaitEcho(ctx, port.Addr, r.Probe())
		}
		conn, err := tcpconn.Connect(ctx, port.Addr.String())
		if err == nil {
			conn.Close()
		}
		return err
	})
	return reply, nil
}

// isBehindNAT reports whether a node that a manager sees at source is behind NAT. That includes a node in
// the site of a manager with port forwards, which only that site could reach.
func isBehindNAT(node, manager overlay.NodeRecord, advertise, source netip.Addr) bool {
	const siteBits = 16
	sharesRouter := !overlay.IsPublic(advertise) && netip.PrefixFrom(manager.Private, siteBits).Contains(advertise)
	isMultihomed := slices.Contains(node.Addrs, source) && slices.Contains(node.Addrs, advertise)
	return sharesRouter || source != advertise && !isMultihomed
}

// checkUnclaimed returns an error if a reachable node has a data-path address. It would keep it, and the
// workloads of a second one would be cut off.
func (ns *nodes) checkUnclaimed(addr netip.Addr) error {
	for id, n := range ns.state.View().Nodes {
		if record, _ := ns.Observer.Record(id); !n.NATed() && record.DataPath() == addr {
			return overlay.Errorf(overlay.InUse,
				"node %s has the address %s too; if it is permanently gone, run `heddle node rm %[1]s`", n.Name, addr)
		}
	}
	return nil
}

// awaitEcho is dialUDP for a node that replies from a raw socket. Its kernel also reports a port without
// a listener as unreachable, which would fail a connected socket.
func awaitEcho(ctx context.Context, addr netip.AddrPort, probe []byte) error {
	config := net.ListenConfig{Control: setHostPriority}
	conn, err := config.ListenPacket(ctx, "udp", "")
	if err != nil {
		return err
	}
	defer conn.Close()

	reply := make([]byte, 2*len(probe))
	for ctx.Err() == nil {
		if _, err := conn.WriteTo(probe, net.UDPAddrFromAddrPort(addr)); err != nil {
			return err
		}
		_ = conn.SetReadDeadline(time.Now().Add(udpRetryInterval))
		if n, _, err := conn.ReadFrom(reply); err == nil && bytes.Equal(reply[:n], probe) {
			return nil
		}
	}
	return ctx.Err()
}

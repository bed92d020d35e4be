//go:build linux

package daemon

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
)

// probeResponder responds to the reachability probes that a manager sends while this node joins.
type probeResponder struct {
	tcp net.Listener
	udp []net.PacketConn
	wg  sync.WaitGroup
}

// newProbeResponder listens on the gossip and VXLAN ports and responds with probe. It returns the
// data-path address to be probed, which is invalid if another process already uses the VXLAN port.
func newProbeResponder(
	addrs store.Addresses, gossip, vxlan uint16, probe []byte,
) (a *probeResponder, at netip.AddrPort, err error) {
	a = &probeResponder{}
	open := netip.AddrPortFrom(addrs.Listen, gossip).String()
	if a.tcp, err = net.Listen("tcp", open); err != nil {
		return nil, at, overlay.Errorf(overlay.InUse, "failed to listen on port %d/tcp: %w", gossip, err)
	}
	if addrs.Listen.IsUnspecified() && !addrs.Underlay.IsValid() {
		// The manager accepts a reply only from the address that it probed, and a wildcard socket
		// would use the route's source address.
		open = netip.AddrPortFrom(addrs.Advertise, gossip).String()
	}
	p, err := net.ListenPacket("udp", open)
	if err != nil {
		a.tcp.Close()
		return nil, at, overlay.Errorf(overlay.InUse, "failed to listen on port %d/udp: %w", gossip, err)
	}
	a.udp = append(a.udp, p)
	switch p, err := net.ListenPacket("udp", netip.AddrPortFrom(addrs.Local(), vxlan).String()); {
	case err == nil:
		a.udp, at = append(a.udp, p), netip.AddrPortFrom(addrs.DataPath, vxlan)
	case !errors.Is(err, syscall.EADDRINUSE):
		a.close()
		return nil, at, overlay.Errorf(overlay.InUse, "failed to listen on data-path port %d/udp at %s: %w",
			vxlan, addrs.Local(), err)
	}
	a.wg.Go(func() {
		for {
			c, err := a.tcp.Accept()
			if err != nil {
				return
			}
			_, _ = c.Write(probe)
			c.Close()
		}
	})
	for _, p := range a.udp {
		a.wg.Go(func() {
			buf := make([]byte, 2*len(probe))
			for {
				n, from, err := p.ReadFrom(buf)
				if err != nil {
					return
				}
				if string(buf[:n]) == string(probe) {
					_, _ = p.WriteTo(probe, from)
				}
			}
		})
	}
	return a, at, nil
}

func (a *probeResponder) close() {
	a.tcp.Close()
	for _, p := range a.udp {
		p.Close()
	}
	a.wg.Wait()
}

// joinTerms are the cluster parameters that a node needs before it joins. The earliest managers
// provide none, and do not probe joining nodes.
type joinTerms struct{ rpc.Terms }

func (t joinTerms) absent() bool { return t.V == 0 }

// dataPathIPv6 reports whether the data path uses IPv6. It returns nil if that is unknown.
func (t joinTerms) dataPathIPv6() *bool {
	if t.absent() {
		return nil
	}
	return &t.DataPath6
}

// fetchJoinTerms requests the terms from a manager and closes c.
func fetchJoinTerms(ctx context.Context, c *rpc.JoinConn) (t joinTerms, err error) {
	defer c.Close()
	if t.Terms, err = c.Terms(ctx); overlay.KindOf(err) == overlay.NotFound {
		return joinTerms{}, nil
	}
	return t, err
}

// requestJoin sends the join request, and responds to the manager's probes while it is pending.
func (ms *membership) requestJoin(
	ctx context.Context, c *rpc.JoinConn, at store.Addresses, t joinTerms, r rpc.JoinRequest,
) (rpc.JoinReply, error) {
	if t.absent() {
		return c.Join(ctx, r)
	}
	r.Probe = make([]byte, 16)
	_, _ = rand.Read(r.Probe)
	a, dataPath, err := newProbeResponder(at, ms.core.cfg.GossipPort, t.DataPathPort, r.Probe)
	if err != nil {
		return rpc.JoinReply{}, err
	}
	defer a.close()
	r.DataPath = dataPath
	reply, err := c.Join(ctx, r)
	if err == nil && len(reply.Blocked) > 0 {
		err = ms.errUnreachable(reply, r, t.Source.IsValid())
	}
	return reply, err
}

// proveAddresses connects to the manager from each of this node's addresses, because a manager only
// probes addresses from which it has seen the node. It returns a warning for each address that
// fails. A node behind NAT is unreachable unless its advertise address was given explicitly.
func proveAddresses(
	ctx context.Context, c *rpc.JoinConn, at store.Addresses, t joinTerms, explicit bool,
) (warnings []string, err error) {
	if !t.Source.IsValid() { // older managers probe any address
		return nil, nil
	}
	if !explicit && t.Source != at.Advertise {
		return nil, errBehindNAT(c.Manager(), t.Source, at.Advertise)
	}
	for _, a := range slices.Compact([]netip.Addr{at.Advertise, at.DataPath}) {
		if a != t.Source && c.PresentToken(ctx, a) != nil {
			warnings = append(warnings,
				fmt.Sprintf("manager %s did not see this node connect from %s and could not verify that other nodes can reach that address; run `heddle doctor` to check it",
					c.Manager(), a))
		}
	}
	return warnings, nil
}

func errBehindNAT(manager string, seen, advertised netip.Addr) error {
	return unreachableError{
		overlay.Errorf(overlay.Denied,
			"cannot join through NAT: this node advertises %s, but manager %s sees it at %s; for 1:1 NAT, set the external address with --advertise-addr, or put the nodes on the same network", advertised, manager, seen),
		fmt.Sprintf("this node is behind NAT (it has the address %s, but manager %s sees it at %s), so other nodes reach it through relays, and it can use only encrypted networks; if all of heddle's ports are forwarded to it (1:1 NAT), you can run `heddle leave` and join again with --advertise-addr %[3]s",
			advertised, manager, seen),
	}
}

// errUnreachable returns the error for a join that was rejected because the manager's probes
// failed. It has a line for each blocked port, which names the firewall rule if it is on this host.
// seen reports whether the manager saw the node at the addresses that it probed.
func (ms *membership) errUnreachable(r rpc.JoinReply, req rpc.JoinRequest, seen bool) error {
	advertised := req.Gossip.Addr()
	if r.Source.IsValid() && !seen && r.Source != advertised && r.Source != req.DataPath.Addr() {
		return errBehindNAT(r.Manager, r.Source, advertised)
	}
	var lines []string
	for _, b := range r.Blocked {
		port := datapath.Port{Proto: b.Proto, Port: b.Addr.Port()}
		line := fmt.Sprintf("%s → this node, %s %d/%s: %s", r.Manager, b.Addr.Addr(), port.Port,
			port.Proto, b.Err)
		rules, err := ms.core.kernel.FirewallProblems(datapath.Egress{}, port)
		switch {
		case err == nil && len(rules) > 0:
			line += ": " + strings.Join(rules, "; ")
		default:
			if b.Err == "refused" {
				line += " by a firewall or by another host with this address"
			}
			line += fmt.Sprintf(": no rule on this host appears to block it; check the firewalls between the nodes, or run `nft insert rule inet filter input %s dport %d accept`", port.Proto, port.Port)
		}
		lines = append(lines, line)
	}
	ports := strings.Join(lines, "\n  ")
	return unreachableError{
		overlay.Errorf(overlay.Denied, "failed to join: this node is unreachable from the cluster; %s", ports),
		fmt.Sprintf("this node is unreachable from the cluster, so other nodes reach it through relays, and it can use only encrypted networks; to avoid that, open these ports, run `heddle leave` and join again:\n  %s", ports),
	}
}

//go:build linux

package trace

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/probe"
	"github.com/heddle-net/heddle/overlay"
)

// This file has the probes that a network's gateway sends. A policy neither denies nor logs them.

// connectFromGateway connects to a TCP port of a local endpoint, and returns the result.
func (n Node) connectFromGateway(ctx context.Context, e overlay.Endpoint, port uint16) string {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	to := netip.AddrPortFrom(cmp.Or(e.IPv4, e.IPv6).Addr(), port)
	if err := probe.TCP(ctx, namespaceOf(e.NetworkID), to); err != nil {
		return err.Error()
	}
	return answered
}

// testBackend returns an error if a backend of a published port is unreachable or refuses the probe.
func (n Node) testBackend(ctx context.Context, b Backend, proto string) error {
	ctx, cancel := context.WithTimeout(ctx, n.probeTime())
	defer cancel()
	if proto == "tcp" {
		return probe.TCP(ctx, b.Within, b.At)
	}

	// A server need not reply to a datagram that it does not understand, so a ping tests the path.
	send := func(proto string) error {
		p := hostinfo.Probe{To: b.At.Addr(), Proto: proto, Mark: newProbeMark()}
		return hostinfo.Tracer{Host: n.Kernel.Host}.SendProbe(ctx, b.Within, p, b.At.Port())
	}
	ping := make(chan error, 1)
	go func() { ping <- send(overlay.ProtoICMP) }()

	if err := send(proto); !errors.Is(err, hostinfo.ErrNoAnswer) {
		return err
	}
	if err := <-ping; err != nil {
		return fmt.Errorf("%s replies neither to a datagram nor to ping", b.At)
	}
	return nil
}

// pingOtherGateway pings the transit address of the other end's node, and returns the result. It
// returns "" if there is no such address.
func (e inspector) pingOtherGateway(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, e.probeTime())
	defer cancel()

	subnet := e.Transit
	if e.q.Six {
		subnet = overlay.TransitSubnet6
	}
	p := hostinfo.Probe{Proto: overlay.ProtoICMP, Mark: newProbeMark()}
	for _, n := range e.Nodes {
		switch n.Name {
		case e.r.Node:
			p.From, _ = overlay.TransitAddr(subnet, n.Number)
		case e.r.Peer:
			p.To, _ = overlay.TransitAddr(subnet, n.Number)
		}
	}

	if e.r.Internal || !e.r.VTEP.IsValid() || !p.From.IsValid() || !p.To.IsValid() {
		return ""
	}
	return probeResult(e.host().SendProbe(ctx, e.network(), p, 0))
}

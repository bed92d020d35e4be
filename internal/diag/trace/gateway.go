//go:build linux

package trace

import (
	"cmp"
	"context"
	"net/netip"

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

//go:build linux

package daemon

import (
	"context"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// floatingRows returns any manager's view of the floating IPs. Their election needs no leader.
func (m *member) floatingRows(ctx context.Context) ([]overlay.FloatingRow, error) {
	ctx = calls.WithView(ctx, calls.View{Stale: true})
	return calls.Client{Send: m.client.Do}.Addresses(ctx)
}

// tracedFloatingIPs implements trace.FloatingIPs.
type tracedFloatingIPs struct{ *member }

// Role returns whether this node is, or recently was, the active node of a floating IP.
func (m tracedFloatingIPs) Role(a netip.Addr) tracing.FloatingRole {
	if slices.Contains(m.floating.Active(), a) {
		return tracing.FloatingActive
	}
	if accepted, _ := m.core.segment().Accepted(); slices.Contains(accepted, a) {
		return tracing.FloatingFormer
	}
	return ""
}

// Link returns the host interface on which a floating IP is served.
func (m tracedFloatingIPs) Link(a netip.Addr) string {
	for _, floating := range m.state().Floating {
		if floating.Address == a {
			segment, _ := m.core.segment().Locate(a, floating.Interface)
			return segment.Link
		}
	}
	return ""
}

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
	return calls.Client{Send: m.client.Do}.Addresses(calls.WithView(ctx, calls.View{Stale: true}))
}

// tracedFloatingIPs implements trace.FloatingIPs.
type tracedFloatingIPs struct{ *member }

func (m tracedFloatingIPs) Role(a netip.Addr) tracing.FloatingRole {
	if slices.Contains(m.floating.Active(), a) {
		return tracing.FloatingActive
	}
	if accepted, _ := m.core.segment().Accepted(); slices.Contains(accepted, a) {
		return tracing.FloatingFormer
	}
	return ""
}

func (m tracedFloatingIPs) Link(a netip.Addr) string {
	for _, f := range m.state().Floating {
		if f.Address == a {
			s, _ := m.core.segment().Locate(a, f.Interface)
			return s.Link
		}
	}
	return ""
}

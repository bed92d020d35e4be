//go:build linux

package host

import (
	"net/netip"

	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/datapath/standin"
	"github.com/heddle-net/heddle/overlay/plan"
)

// StandIn implements agent.StandIn.
type StandIn struct {
	standin.Host
	kernel *kernel.Kernel
}

// NewStandIn returns the StandIn for a kernel's namespaces.
func NewStandIn(k *kernel.Kernel) StandIn { return StandIn{Host: k.StandIn(), kernel: k} }

func (s StandIn) RelayedPeers() (addrs []netip.Addr, err error) {
	sessions, err := s.kernel.Sessions(plan.TunnelsNS())
	for _, session := range sessions {
		if session.Routed && session.Endpoint.Addr().IsLoopback() {
			addrs = append(addrs, session.Address)
		}
	}
	return addrs, WithKind(err)
}

package local

import (
	"context"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// PortChecker is a [Node] that can check published ports against its host's firewall.
type PortChecker interface {
	ExposedPorts(planned []overlay.Publish) ([]overlay.Finding, error)
}

// maxCheckedPorts allows every port of every protocol once.
const maxCheckedPorts = 3 << 16

var exposedPortsCall = calls.On(calls.User, calls.Here, "POST /v1/doctor/ports",
	"Find the ports in the request that this node's firewall would close only on a Docker bridge.", handleExposedPorts)

func handleExposedPorts(_ context.Context, n Node, _ calls.To, planned []overlay.Publish) ([]overlay.Finding, error) {
	count := 0
	for _, p := range planned {
		if count += p.Size(); count > maxCheckedPorts {
			return nil, overlay.Errorf(overlay.Invalid, "too many ports to check; send at most %d in one request", maxCheckedPorts)
		}
		if !slices.Contains(overlay.Protocols, p.Proto) { // it becomes part of a command
			return nil, overlay.Errorf(overlay.Invalid, "unknown protocol %q; use tcp, udp or sctp", p.Proto)
		}
	}
	if checker, ok := n.(PortChecker); ok {
		return checker.ExposedPorts(planned)
	}
	return nil, overlay.Errorf(overlay.Unsupported, "this daemon cannot check ports; upgrade it")
}

// ExposedPorts returns doctor's warnings about ports, as if they were published.
func (c *Client) ExposedPorts(ctx context.Context, planned []overlay.Publish) ([]overlay.Finding, error) {
	return exposedPortsCall.Ask(ctx, c.Client, calls.To{}, planned)
}

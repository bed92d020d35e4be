//go:build linux

package daemon

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/agent/admission"
	"github.com/heddle-net/heddle/overlay/observed"
)

// Attach attaches a container, with the checks of the local API.
func (n dockerNode) Attach(ctx context.Context, r overlay.AttachRequest) (overlay.AttachReply, error) {
	return n.d.Attach(ctx, r)
}

// AttachInAgent attaches a workload exactly as requested.
func (n dockerNode) AttachInAgent(ctx context.Context, r overlay.AttachRequest) (reply overlay.AttachReply, err error) {
	isRepeated := false
	err = n.d.membership.acrossMove(ctx, func(a *agent.Agent) (err error) {
		reply, err = a.Attach(ctx, r)
		if isRepeated {
			err = repeatedAttachError(r, err)
		}
		isRepeated = true
		return err
	})
	return reply, err
}

// repeatedAttachError returns the error of an attach that a change of address has interrupted. A Docker
// container can conflict with what its first attempt left. That is temporary: its next start has a new sandbox.
func repeatedAttachError(r overlay.AttachRequest, err error) error {
	if kind := overlay.KindOf(err); r.Sandbox == "" || kind != overlay.Exists && kind != overlay.InUse {
		return err
	}
	return overlay.Errorf(overlay.Unavailable, "the host's address changed during the container's start: %w", err)
}

// EnableIPv6ByDefault enables IPv6 for the future interfaces in a process's network namespace.
func (n dockerNode) EnableIPv6ByDefault(pid int) error {
	return n.d.core.kernel.EnableIPv6ByDefault(datapath.NS{Path: fmt.Sprintf("/proc/%d/ns/net", pid)})
}

// CheckAvailability returns an error if the node is drained, paused or removed, and that applies to the network.
func (n dockerNode) CheckAvailability(id overlay.NetworkID) error {
	m := n.d.membership.current()
	network, isKnown := n.Network(id)
	if m == nil || !isKnown {
		return nil
	}
	if err := n.d.exclusion(); err != nil && network.Scope() == overlay.ScopeCluster {
		return err
	}
	self, _ := m.self()
	return admission.CheckAvailability(self, network)
}

// Detach detaches a container.
func (n dockerNode) Detach(ctx context.Context, r overlay.DetachRequest) (overlay.DetachReply, error) {
	return n.d.Detach(ctx, r)
}

// Endpoints returns this node's endpoints.
func (n dockerNode) Endpoints(ctx context.Context) ([]overlay.Endpoint, error) {
	return n.d.endpoints(ctx)
}

// Reserve reserves an address for a container.
func (n dockerNode) Reserve(
	ctx context.Context, id overlay.NetworkID, v4 bool, requested netip.Addr,
) (netip.Addr, error) {
	a, err := n.d.membership.agent()
	if err != nil {
		return netip.Addr{}, err
	}
	return a.Reserve(ctx, id, v4, requested)
}

// Reuse reserves an address that a container had before, if it is still free.
func (n dockerNode) Reuse(ctx context.Context, id overlay.NetworkID, ip netip.Addr) (bool, error) {
	a, err := n.d.membership.agent()
	if err != nil {
		return false, err
	}
	return a.Reuse(ctx, id, ip)
}

// Unreserve releases an address that Reserve returned.
func (n dockerNode) Unreserve(ctx context.Context, id overlay.NetworkID, ip netip.Addr) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.Unreserve(ctx, id, ip)
}

// Publish forwards host ports to an endpoint.
func (n dockerNode) Publish(ctx context.Context, id overlay.EndpointID, ports []overlay.Publish) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.Publish(ctx, id, ports)
}

// Describe sets the name, aliases, labels and service of an attached container.
func (n dockerNode) Describe(ctx context.Context, description overlay.Description) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.Describe(ctx, description)
}

// Supersede detaches a container's manual endpoint in favor of the one that Docker has created.
func (n dockerNode) Supersede(ctx context.Context, manual, byDocker overlay.EndpointID) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.Supersede(ctx, manual, byDocker)
}

// Reattach moves the endpoints of a restarted container to its new network namespace.
func (n dockerNode) Reattach(ctx context.Context, container overlay.ContainerRef, pid int) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.Reattach(ctx, container, pid)
}

// SetContainerHealth records the health of running containers according to their engine.
func (n dockerNode) SetContainerHealth(ctx context.Context, reported map[overlay.EndpointID]string) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.SetContainerHealth(ctx, reported)
}

// SetContainerStopping stops new connections to a container that was told to stop.
func (n dockerNode) SetContainerStopping(
	ctx context.Context, endpoints []overlay.EndpointID, timeout time.Duration,
) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.SetContainerStopping(ctx, endpoints, timeout)
}

// SetEngineNetworks records what Docker reports about the containers behind endpoints.
func (n dockerNode) SetEngineNetworks(ctx context.Context, reported map[overlay.EndpointID]observed.Engine) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.SetEngineNetworks(ctx, reported)
}

// RenameContainer passes a container's name on to the endpoints that were attached manually.
func (n dockerNode) RenameContainer(ctx context.Context, container overlay.ContainerRef, name string) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.RenameContainer(ctx, container, name)
}

// SetDNSServers records a container's DNS servers according to its engine.
func (n dockerNode) SetDNSServers(ctx context.Context, id overlay.EndpointID, servers overlay.DNSServers) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.SetDNSServers(ctx, id, servers)
}

//go:build linux

package daemon

import (
	"context"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/admission"
	"github.com/heddle-net/heddle/overlay/local/unixhttp"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// Attach attaches a container whose network namespace the engine is about to create.
func (n dockerNode) Attach(ctx context.Context, r overlay.AttachRequest) (overlay.AttachReply, error) {
	r.Sandbox = sandboxPath(ctx, r.Sandbox)
	return n.d.Attach(ctx, r)
}

// sandboxPath returns the path at which the daemon finds a namespace that the engine has named.
func sandboxPath(ctx context.Context, key string) string {
	if key == "" || docker.IsSwarmRequest(ctx) {
		return key
	}
	return unixhttp.SeenByCaller(ctx, key)
}

// EngineCalled signals that Docker has started, or that one of its calls has failed.
func (n dockerNode) EngineCalled() {
	for _, engine := range n.d.engines {
		engine.Called()
	}
}

// Memberships returns the saved networks of Docker's containers.
func (n dockerNode) Memberships() map[string]docker.Membership { return n.d.docker.Memberships() }

// SaveMemberships replaces the saved networks of Docker's containers.
func (n dockerNode) SaveMemberships(all map[string]docker.Membership) error {
	return n.d.docker.SaveMemberships(all)
}

// WasInterrupted reports whether a join to a Docker network has failed, or may have.
func (n dockerNode) WasInterrupted(dockerID string) bool { return n.d.docker.WasInterrupted(dockerID) }

// Admit returns an error if containers must not start on a network.
func (n dockerNode) Admit(ctx context.Context, id overlay.NetworkID) error {
	for _, engine := range n.d.engines {
		if err := engine.Admit(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

// CheckAvailability returns an error if the node is drained or paused, and that applies to the network.
func (n dockerNode) CheckAvailability(id overlay.NetworkID) error {
	m := n.d.membership.current()
	network, isKnown := n.Network(id)
	if m == nil || !isKnown {
		return nil
	}
	self, _ := m.self()
	return admission.CheckAvailability(self, network)
}

// DroppedOptions returns the options that Docker dropped from a container when it recreated the network.
func (n dockerNode) DroppedOptions(ctx context.Context, j docker.Joining) (map[string]string, error) {
	j.Sandbox = sandboxPath(ctx, j.Sandbox)
	for _, engine := range n.d.engines {
		if options, err := engine.DroppedOptions(ctx, j); err != nil || options != nil {
			return options, err
		}
	}
	return nil, nil
}

// Connections returns the saved settings of Docker's containers.
func (n dockerNode) Connections() []docker.Connection { return n.d.docker.Connections() }

// SaveConnections replaces the saved settings of Docker's containers.
func (n dockerNode) SaveConnections(connections []docker.Connection) error {
	return n.d.docker.SaveConnections(connections)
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

// HoldPorts prevents other processes from binding the given TCP host ports, and releases all other
// held ports.
func (n dockerNode) HoldPorts(ports map[netip.AddrPort]bool) { n.d.heldPorts.set(ports) }

// Release cleans up after a container that exited while heddle was down.
func (n dockerNode) Release(ctx context.Context, endpoint overlay.Endpoint) error {
	return n.d.docker.Release(ctx, endpoint)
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
	n.d.undoIPv6Default(ctx, container, pid)
	return a.Reattach(ctx, container, pid)
}

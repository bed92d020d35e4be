//go:build linux

package engines

import (
	"context"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/host"
	"github.com/heddle-net/heddle/overlay/local/unixhttp"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// This file connects the Docker driver and the followers to each other and to the node.

// followerNode gives the followers both the node and the driver's state.
type followerNode struct {
	Node
	*docker.Driver
	engines *Engines
}

// Reattach moves the endpoints of a restarted container to its new network namespace.
func (n followerNode) Reattach(ctx context.Context, container overlay.ContainerRef, pid int) error {
	n.engines.undoIPv6Default(ctx, container, pid)
	return n.Node.Reattach(ctx, container, pid)
}

// driverNode is the node, for a driver whose paths are those of the engine.
type driverNode struct{ Node }

// Attach attaches a container whose network namespace the engine is about to create.
func (n driverNode) Attach(ctx context.Context, r overlay.AttachRequest) (overlay.AttachReply, error) {
	r.Sandbox = sandboxPath(ctx, r.Sandbox)
	return n.Node.Attach(ctx, r)
}

// sandboxPath returns the path at which the daemon finds a namespace that the engine has named.
func sandboxPath(ctx context.Context, key string) string {
	if key == "" || docker.IsSwarmRequest(ctx) {
		return key
	}
	return unixhttp.SeenByCaller(ctx, key)
}

// driverHooks implements docker.Hooks. Only Docker's follower can answer them, because Podman does not
// use the driver.
type driverHooks struct{ *Engines }

func (h driverHooks) Admit(ctx context.Context, id overlay.NetworkID) error {
	if h.docker == nil {
		return nil
	}
	return h.docker.Admit(ctx, id)
}

func (h driverHooks) DroppedOptions(ctx context.Context, j docker.Joining) (map[string]string, error) {
	if h.docker == nil {
		return nil, nil
	}
	j.Sandbox = sandboxPath(ctx, j.Sandbox)
	return h.docker.DroppedOptions(ctx, j)
}

// ApplyOverride also gives the container the tags and limits of its manual endpoint.
func (h driverHooks) ApplyOverride(ctx context.Context, j docker.Joining, r *overlay.AttachRequest) error {
	if h.docker == nil {
		return nil
	}
	j.Sandbox = sandboxPath(ctx, j.Sandbox)
	change, err := h.docker.OverrideOf(ctx, j, *r)
	if err != nil {
		return err
	}
	h.applyOverride(change, r)
	h.docker.LendOptions(ctx, j, r)
	return nil
}

func (h driverHooks) JoinFailed(ctx context.Context, j docker.Joining, options map[string]string) bool {
	return h.docker != nil && h.docker.JoinFailed(ctx, j, options)
}

func (h driverHooks) LacksNetwork(ctx context.Context, dockerID string) bool {
	return h.docker != nil && h.docker.LacksNetwork(ctx, dockerID)
}

// EngineStart observes the calling process, because systemd may hold the API's socket, and because the
// engine activates a plugin only at its first use.
func (h driverHooks) EngineStart(ctx context.Context) (start docker.EngineStart) {
	const tick = 10 * time.Millisecond // USER_HZ
	var now unix.Timespec
	started, err := host.Processes{}.Started(unixhttp.CallerPID(ctx))
	if err != nil || h.docker == nil || unix.ClockGettime(unix.CLOCK_BOOTTIME, &now) != nil {
		return start
	}
	return docker.EngineStart{Age: time.Duration(now.Nano()) - time.Duration(started)*tick, IsRestoring: !h.docker.HasListed()}
}

func (h driverHooks) EngineCalled() {
	for _, f := range h.followers {
		f.Called()
	}
}

func (h driverHooks) HoldPorts(ports map[netip.AddrPort]bool) { h.heldPorts.set(ports) }

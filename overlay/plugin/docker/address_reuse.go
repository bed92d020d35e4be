package docker

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	// reuseWindow is how long a released address is preferred for the next container. The engine
	// does not say which container an address is for, and a restart is a release followed by a
	// request. When a host boots, all addresses are released before the first container starts.
	reuseWindow = time.Minute
	maxReleased = 1024
	maxStatic   = 256 // per network
)

// ReleasedAddress is an address that a container recently released.
type ReleasedAddress struct {
	Network overlay.NetworkID `json:"network"`
	Addr    netip.Addr        `json:"addr"`
	At      time.Time         `json:"-"`
}

// reserve reserves the address that a container requests, or else the most recently released one.
func (d *Driver) reserve(
	ctx context.Context, network overlay.NetworkID, subnet overlay.Subnet, requested netip.Addr,
) (netip.Addr, error) {
	v4 := isIPv4(subnet)
	if requested.IsValid() {
		addr, err := d.node.Reserve(ctx, network, v4, requested)
		if err == nil {
			d.saveStatic(network, addr)
		}
		return addr, err
	}

	for {
		released := d.takeReleased(network, subnet.Prefix)
		if !released.IsValid() {
			return d.reserveAny(ctx, network, v4)
		}
		if addr, err := d.node.Reserve(ctx, network, v4, released); err == nil {
			return addr, nil
		}
	}
}

// reserveAny reserves a free address. Another container's static address is used only if no other
// is free, because that container may be about to start.
func (d *Driver) reserveAny(ctx context.Context, network overlay.NetworkID, v4 bool) (netip.Addr, error) {
	var skipped []netip.Addr
	defer func() {
		for _, addr := range skipped {
			// This fails only at shutdown, which drops all reservations anyway.
			_ = d.node.Unreserve(context.WithoutCancel(ctx), network, addr)
		}
	}()

	for {
		addr, err := d.node.Reserve(ctx, network, v4, netip.Addr{})
		if err != nil && len(skipped) > 0 {
			addr, skipped = skipped[0], skipped[1:]
			return addr, nil
		}
		if err != nil || !d.isStatic(network, addr) {
			return addr, err
		}
		skipped = append(skipped, addr)
	}
}

// saveStatic persists that a container has requested a static address, so that it is still set
// aside after a reboot.
func (d *Driver) saveStatic(network overlay.NetworkID, addr netip.Addr) {
	if d.isStatic(network, addr) {
		return
	}

	err := d.updateState(func(s *State) {
		static := append(slices.Clone(s.Static[network]), addr)
		s.Static[network] = static[max(0, len(static)-maxStatic):]
	})
	if err != nil {
		d.log.Warn("failed to save static address; another container may get it after a reboot",
			"address", addr, "err", err)
	}
}

func (d *Driver) isStatic(network overlay.NetworkID, addr netip.Addr) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Contains(d.state.Static[network], addr)
}

// queueForReuse keeps a released address for the next container that starts.
func (d *Driver) queueForReuse(network overlay.NetworkID, addr netip.Addr) {
	if d.isStatic(network, addr) {
		return
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.released) == maxReleased {
		d.released = d.released[1:]
	}
	d.released = append(d.released, ReleasedAddress{Network: network, Addr: addr, At: time.Now()})
}

// takeReleased removes and returns the most recently released address in a subnet, or the zero
// address.
func (d *Driver) takeReleased(network overlay.NetworkID, subnet netip.Prefix) netip.Addr {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.expireReleased()
	for i, r := range slices.Backward(d.released) {
		if r.Network == network && subnet.Contains(r.Addr) {
			d.released = slices.Delete(d.released, i, i+1)
			return r.Addr
		}
	}
	return netip.Addr{}
}

// expireReleased forgets addresses that were released more than reuseWindow ago. The caller holds
// mu.
func (d *Driver) expireReleased() {
	d.released = slices.DeleteFunc(d.released,
		func(r ReleasedAddress) bool { return time.Since(r.At) > reuseWindow })
}

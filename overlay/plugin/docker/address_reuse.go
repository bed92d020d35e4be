package docker

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// The engine does not say which container an address is for. A stop is a release, and a start is a
// request, so the order in which released addresses are reused decides who keeps its address. See
// decision 18.

const (
	// batchGap is the longest pause between two releases of one batch. It allows for containers that
	// are slow to stop.
	batchGap    = 5 * time.Minute
	maxReleased = 1024
	maxStatic   = 256 // per network
)

// ReleasedAddress is an address that a container has released.
type ReleasedAddress struct {
	Network overlay.NetworkID `json:"network"`
	Addr    netip.Addr        `json:"addr"`
	// Batch is the same for containers that stopped together, and higher for later ones.
	Batch int `json:"batch,omitempty"`
}

// reuseOrder sorts the latest batch first, so that a restarted container keeps its address although
// lower ones are free. Within a batch, the lowest address is first, as on Docker's bridge, so that
// containers keep their addresses if they always start in the same order.
func reuseOrder(a, b ReleasedAddress) int {
	return cmp.Or(cmp.Compare(b.Batch, a.Batch), a.Addr.Compare(b.Addr))
}

// reserve reserves the address that a container requests, or else a released one, or else any.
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

	for _, addr := range d.reusable(network, v4) {
		if d.isPromised(network, addr) {
			continue
		}
		reserved, err := d.node.Reuse(ctx, network, addr)
		if err != nil {
			return netip.Addr{}, err
		}
		d.forgetReleased(network, addr)
		if reserved {
			return addr, nil
		}
	}
	return d.reserveAny(ctx, network, v4)
}

// reserveAny reserves a free address. Another container's static address is used only if no other
// is free, because that container may be about to start.
func (d *Driver) reserveAny(ctx context.Context, network overlay.NetworkID, v4 bool) (netip.Addr, error) {
	var skipped, promised []netip.Addr
	defer func() {
		for _, addr := range slices.Concat(skipped, promised) {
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
		if err == nil && d.isPromised(network, addr) {
			promised = append(promised, addr)
			continue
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

// queueForReuse keeps a released address for a container that starts later, even after a reboot.
func (d *Driver) queueForReuse(network overlay.NetworkID, addr netip.Addr) {
	err := d.updateState(func(s *State) {
		batch := 0
		if len(s.Released) > 0 {
			batch = s.Released[len(s.Released)-1].Batch
		}
		if time.Since(d.lastRelease) > batchGap {
			batch++
		}
		d.lastRelease = time.Now()

		released := append(without(s.Released, network, addr), ReleasedAddress{network, addr, batch})
		s.Released = released[max(0, len(released)-maxReleased):]
	})
	if err != nil {
		d.log.Warn("failed to save released address; its container may get another when it starts again",
			"address", addr, "err", err)
	}
}

// endBatch makes the next release start a new batch.
func (d *Driver) endBatch() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.lastRelease = time.Time{}
}

// reusable returns a network's released addresses of one family in reuseOrder, except static ones.
func (d *Driver) reusable(network overlay.NetworkID, v4 bool) (addrs []netip.Addr) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for _, r := range slices.SortedFunc(slices.Values(d.state.Released), reuseOrder) {
		if r.Network == network && r.Addr.Is4() == v4 && !slices.Contains(d.state.Static[network], r.Addr) {
			addrs = append(addrs, r.Addr)
		}
	}
	return addrs
}

// forgetReleased forgets a released address that is in use again. The change is saved with the next
// one, because Node.Reuse rejects a stale entry.
func (d *Driver) forgetReleased(network overlay.NetworkID, addr netip.Addr) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.state.Released = without(d.state.Released, network, addr)
}

// without returns a copy of released that lacks an address.
func without(released []ReleasedAddress, network overlay.NetworkID, addr netip.Addr) []ReleasedAddress {
	return slices.DeleteFunc(slices.Clone(released), func(r ReleasedAddress) bool {
		return r.Network == network && r.Addr == addr
	})
}

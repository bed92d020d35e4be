package cluster

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/floatingip/election"
	"github.com/heddle-net/heddle/overlay/steps"
)

// floatingIPs manages floating IPs and this manager's votes on their active nodes.
type floatingIPs struct {
	*consensus
	voter election.Voter
}

var _ rpc.Voter = (*Manager)(nil)

// Vote votes on the calling node's bids.
func (fs *floatingIPs) Vote(ctx context.Context, r election.Request) (election.Votes, error) {
	return fs.voter.Vote(fs.state.FloatingAndEgressIPs(), rpc.CallerOf(ctx).Node, r), nil
}

// Addresses returns the floating IPs with the status that nodes have reported to this manager.
func (fs *floatingIPs) Addresses(context.Context) ([]overlay.FloatingRow, error) {
	current := fs.state.FloatingAndEgressIPs()
	rows := []overlay.FloatingRow{}
	for _, floating := range current.Floating {
		rows = append(rows, fs.voter.Row(current, floating))
	}
	return rows, nil
}

// exists reports whether addr is a floating IP.
func (fs *floatingIPs) exists(addr netip.Addr) bool {
	return slices.ContainsFunc(fs.state.FloatingAndEgressIPs().Floating, func(f overlay.FloatingAddress) bool {
		return f.Address == addr
	})
}

// activeNodeTimeout is how long CreateAddress waits for an active node. It is shorter than the
// request timeout.
const activeNodeTimeout = 2 * time.Second

// CreateAddress creates a floating IP. If another machine already uses the address, it is removed
// again, because a node would otherwise take it over when that machine restarts.
func (fs *floatingIPs) CreateAddress(ctx context.Context, f overlay.FloatingAddress) (overlay.FloatingRow, error) {
	deadline := time.Now().Add(fs.forNodes(activeNodeTimeout))
	if err := fs.addAddress(ctx, f); err != nil {
		return overlay.FloatingRow{}, err
	}
	return fs.confirmAddress(ctx, f, deadline)
}

// confirmAddress waits for a new floating IP's active node, and removes the IP if another machine uses it.
func (fs *floatingIPs) confirmAddress(
	ctx context.Context, f overlay.FloatingAddress, deadline time.Time,
) (overlay.FloatingRow, error) {
	row, err := fs.awaitActiveNode(ctx, f, deadline)
	if err == nil {
		return row, nil
	}
	if removeErr := fs.RemoveAddress(ctx, f.Address.String()); removeErr != nil {
		return row, fmt.Errorf("%v; also failed to remove the floating IP again: %w", err, removeErr)
	}
	return row, err
}

func (fs *floatingIPs) addAddress(ctx context.Context, f overlay.FloatingAddress) error {
	create := state.CreateFloating{FloatingAddress: f}
	_, err := propose[state.FloatingResult](ctx, fs.consensus, addressStep("create", f.Address), create)
	return err
}

// awaitActiveNode waits until the deadline for a new floating IP to get an active node. It fails only
// if another machine uses the address.
func (fs *floatingIPs) awaitActiveNode(
	ctx context.Context, f overlay.FloatingAddress, deadline time.Time,
) (overlay.FloatingRow, error) {
	for {
		time.Sleep(election.Tick)
		row := fs.voter.Row(fs.state.FloatingAndEgressIPs(), f)
		if row.Node != "" || ctx.Err() != nil || time.Now().After(deadline) {
			return row, nil
		}
		if row.InUseBy != "" {
			return row, steps.AddressInUse(f.Address, row.InUseBy)
		}
	}
}

// RemoveAddress removes a floating IP.
func (fs *floatingIPs) RemoveAddress(ctx context.Context, ref string) error {
	addr, err := netip.ParseAddr(ref)
	if err != nil {
		return overlay.Errorf(overlay.Invalid,
			"invalid address %.60q; run `heddle address ls` to list floating IPs", ref)
	}

	remove := state.RemoveFloating{Address: addr}
	if _, err := propose[state.FloatingResult](ctx, fs.consensus, addressStep("remove", addr), remove); err != nil {
		return err
	}
	fs.voter.Forget(addr)
	return nil
}

// addressStep names a proposal within its request, which may change one address of each family.
func addressStep(action string, addr netip.Addr) string {
	return fmt.Sprint(action, " address ", addr.BitLen())
}

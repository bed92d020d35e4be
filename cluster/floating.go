package cluster

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/floatingip/election"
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
	f, rows := fs.state.FloatingAndEgressIPs(), []overlay.FloatingRow{}
	for _, a := range f.Floating {
		rows = append(rows, fs.voter.Row(f, a))
	}
	return rows, nil
}

// activeNodeTimeout is how long CreateAddress waits for an active node. It is shorter than the
// request timeout.
const activeNodeTimeout = 2 * time.Second

// CreateAddress creates a floating IP. If another machine already uses the address, it is removed
// again, because a node would otherwise take it over when that machine restarts.
func (fs *floatingIPs) CreateAddress(
	ctx context.Context, a overlay.FloatingAddress,
) (row overlay.FloatingRow, err error) {
	end := time.Now().Add(activeNodeTimeout)
	if err := fs.addAddress(ctx, a); err != nil {
		return row, err
	}
	if row, err = fs.awaitActiveNode(ctx, a, end); err != nil {
		err = cmp.Or(fs.RemoveAddress(ctx, a.Address.String()), err)
	}
	return row, err
}

func (fs *floatingIPs) addAddress(ctx context.Context, a overlay.FloatingAddress) error {
	_, err := propose[state.FloatingResult](ctx, fs.consensus, addressStep("create", a.Address),
		state.CreateFloating{FloatingAddress: a})
	return err
}

// awaitActiveNode waits until end for a new floating IP to get an active node. It fails only if
// another machine uses the address.
func (fs *floatingIPs) awaitActiveNode(
	ctx context.Context, a overlay.FloatingAddress, end time.Time,
) (overlay.FloatingRow, error) {
	for {
		time.Sleep(election.Tick)
		switch row := fs.voter.Row(fs.state.FloatingAndEgressIPs(), a); {
		case row.Node != "" || ctx.Err() != nil || time.Now().After(end):
			return row, nil
		case row.InUseBy != "":
			return row, overlay.Errorf(overlay.InUse, "%s is in use by the machine with MAC address %s; remove it there or use another address", a.Address, row.InUseBy)
		}
	}
}

// RemoveAddress removes a floating IP.
func (fs *floatingIPs) RemoveAddress(ctx context.Context, ref string) error {
	a, err := netip.ParseAddr(ref)
	if err != nil {
		return overlay.Errorf(overlay.Invalid,
			"invalid address %.60q; run `heddle address ls` to list floating IPs", ref)
	}
	_, err = propose[state.FloatingResult](ctx, fs.consensus, addressStep("remove", a),
		state.RemoveFloating{Address: a})
	if err == nil {
		fs.voter.Forget(a)
	}
	return err
}

// addressStep names a proposal within its request, which may change one address of each family.
func addressStep(verb string, a netip.Addr) string { return fmt.Sprint(verb, " address ", a.BitLen()) }

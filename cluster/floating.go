package cluster

import (
	"context"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/floatingip/election"
)

// addresses has the floating addresses, and this manager's votes on who holds them.
type addresses struct {
	*consensus
	voter election.Voter
}

var _ rpc.Voter = (*Manager)(nil)

// Vote answers the bids of the node that calls.
func (as *addresses) Vote(ctx context.Context, r election.Request) (election.Votes, error) {
	return as.voter.Vote(as.state.Floating(), rpc.CallerOf(ctx).Node, r), nil
}

// Addresses are the floating addresses, with what nodes have told this manager of them.
func (as *addresses) Addresses(context.Context) ([]overlay.FloatingRow, error) {
	f, rows := as.state.Floating(), []overlay.FloatingRow{}
	for _, a := range f.Floating {
		rows = append(rows, as.voter.Row(f, a))
	}
	return rows, nil
}

// holderTime is how long a new address is given to find its holder: less than a request may take.
const holderTime = 2 * time.Second

// CreateAddress makes a floating address. One that another machine answers for is removed again:
// it would be taken as soon as that machine restarts.
func (as *addresses) CreateAddress(
	ctx context.Context, a overlay.FloatingAddress,
) (row overlay.FloatingRow, err error) {
	end := time.Now().Add(holderTime)
	if _, err := propose[state.FloatingResult](ctx, as.consensus, "create address",
		state.CreateFloating{FloatingAddress: a}); err != nil {
		return row, err
	}
	for {
		time.Sleep(election.Tick)
		row = as.voter.Row(as.state.Floating(), a)
		if row.Node != "" || ctx.Err() != nil || time.Now().After(end) {
			return row, nil
		}
		if row.InUseBy == "" {
			continue
		}
		if err := as.RemoveAddress(ctx, a.Address.String()); err != nil {
			return row, err
		}
		return row, overlay.Errorf(overlay.InUse, "%s is in use by the machine with the MAC %s; take it from there, or use another address", a.Address, row.InUseBy)
	}
}

// RemoveAddress removes a floating address.
func (as *addresses) RemoveAddress(ctx context.Context, ref string) error {
	a, err := netip.ParseAddr(ref)
	if err != nil {
		return overlay.Errorf(overlay.Invalid,
			"%.60q is no address; `heddle address ls` lists them", ref)
	}
	_, err = propose[state.FloatingResult](ctx, as.consensus, "remove address",
		state.RemoveFloating{Address: a})
	if err == nil {
		as.voter.Forget(a)
	}
	return err
}

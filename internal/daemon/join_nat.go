//go:build linux

package daemon

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
)

// unreachableError is a join that failed because other nodes could not connect to this one.
type unreachableError struct {
	error
	// warning explains the cause and its remedy if the node joins as a NATed node instead.
	warning string
}

func (e unreachableError) Unwrap() error { return e.error }

// requestAdmission joins as a reachable node, or else as a NATed one. explicit is set if the user
// gave an advertise address, which a NATed node would ignore.
func (ms *membership) requestAdmission(
	ctx context.Context, c *rpc.JoinConn, at store.Addresses, t joinTerms, r rpc.JoinRequest, explicit bool,
) (reply rpc.JoinReply, warnings []string, err error) {
	if warnings, err = proveAddresses(ctx, c, at, t, explicit); err == nil {
		reply, err = ms.requestJoin(ctx, c, at, t, r)
		// Becoming a NATed node is permanent, so one burst of loss or load must not cause it.
		if len(reply.Blocked) > 0 && t.Relays && !explicit {
			reply, err = ms.repeatJoin(ctx, c, at, t, r)
		}
	}
	cause, unreachable := errors.AsType[unreachableError](err)
	switch {
	case !unreachable:
		return reply, warnings, err
	case !t.Relays:
		err = fmt.Errorf("manager %s runs a version that cannot relay for unreachable workers; upgrade heddle on all nodes to use that", c.Manager())
	case explicit:
		err = errors.New("to join as a worker that other nodes reach through relays, omit --advertise-addr")
	default:
		if reply, err = joinNATed(ctx, c, r); err == nil {
			return reply, []string{cause.warning}, nil
		}
	}
	return reply, nil, overlay.Errorf(overlay.Denied, "%s; %w", cause.Error(), err)
}

// repeatJoin is requestJoin on a new connection.
func (ms *membership) repeatJoin(
	ctx context.Context, c *rpc.JoinConn, at store.Addresses, t joinTerms, r rpc.JoinRequest,
) (rpc.JoinReply, error) {
	c, err := c.Redial(ctx)
	if err != nil {
		return rpc.JoinReply{}, err
	}
	defer c.Close()
	return ms.requestJoin(ctx, c, at, t, r)
}

// joinNATed repeats a join request with this node's placeholder address.
func joinNATed(ctx context.Context, c *rpc.JoinConn, r rpc.JoinRequest) (rpc.JoinReply, error) {
	c, err := c.Redial(ctx)
	if err != nil {
		return rpc.JoinReply{}, err
	}
	defer c.Close()
	a := overlay.RelayedAddr(r.Node)
	r.Control, r.Gossip = netip.AddrPortFrom(a, r.Control.Port()), netip.AddrPortFrom(a, r.Gossip.Port())
	return c.Join(ctx, r)
}

//go:build linux

package daemon

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/daemon/advertise"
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
	ctx context.Context, conn *rpc.JoinConn, addrs store.Addresses, terms joinTerms, r rpc.JoinRequest,
	explicit bool,
) (reply rpc.JoinReply, warnings []string, err error) {
	if terms.isOtherFamily(addrs.DataPath) {
		return joinFromOtherFamily(ctx, conn, terms, r)
	}

	warnings, err = proveAddresses(ctx, conn, addrs, terms, explicit)
	if err == nil {
		reply, err = ms.requestJoin(ctx, conn, addrs, terms, r)
		// One burst of loss or load must not keep the node from unencrypted networks after its join.
		if len(reply.Blocked) > 0 && !explicit {
			reply, err = ms.repeatJoin(ctx, conn, addrs, terms, r)
		}
	}
	cause, isUnreachable := errors.AsType[unreachableError](err)
	if !isUnreachable {
		return reply, warnings, err
	}

	if explicit {
		err = errors.New("to join as a worker that other nodes reach through relays, omit --advertise-addr")
	} else {
		reply, err = joinNATed(ctx, conn, r)
	}
	if err != nil {
		return reply, nil, overlay.Errorf(overlay.Denied, "%s; %w", cause.Error(), err)
	}
	return reply, []string{cause.warning}, nil
}

// joinFromOtherFamily joins a host that has no address in the data path's family. VXLAN cannot reach
// it, so it becomes a NATed node.
func joinFromOtherFamily(
	ctx context.Context, conn *rpc.JoinConn, terms joinTerms, r rpc.JoinRequest,
) (reply rpc.JoinReply, warnings []string, err error) {
	family := advertise.FamilyName(terms.DataPath6)
	if reply, err = joinNATed(ctx, conn, r); err != nil {
		return reply, nil, overlay.Errorf(overlay.KindOf(err),
			"the cluster's data path uses %s, but this host has no global %[1]s address, so it is unreachable until you assign one; %w",
			family, err)
	}
	return reply, []string{fmt.Sprintf(
		"the cluster's data path uses %s, but this host has no global %[1]s address, so nodes without %s reach it through relays, and it can use only encrypted networks; to avoid that, assign an %[1]s address, run `heddle leave` and join again",
		family, advertise.FamilyName(!terms.DataPath6))}, nil
}

// repeatJoin is requestJoin on a new connection.
func (ms *membership) repeatJoin(
	ctx context.Context, conn *rpc.JoinConn, addrs store.Addresses, terms joinTerms, r rpc.JoinRequest,
) (rpc.JoinReply, error) {
	conn, err := conn.Redial(ctx)
	if err != nil {
		return rpc.JoinReply{}, err
	}
	defer conn.Close()
	return ms.requestJoin(ctx, conn, addrs, terms, r)
}

// joinNATed repeats a join request with this node's placeholder address.
func joinNATed(ctx context.Context, conn *rpc.JoinConn, r rpc.JoinRequest) (rpc.JoinReply, error) {
	conn, err := conn.Redial(ctx)
	if err != nil {
		return rpc.JoinReply{}, err
	}
	defer conn.Close()

	placeholder := overlay.RelayedAddr(r.Node)
	r.Control = netip.AddrPortFrom(placeholder, r.Control.Port())
	r.Gossip = netip.AddrPortFrom(placeholder, r.Gossip.Port())
	return conn.Join(ctx, r)
}

package gossip

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/route"
)

const (
	// addressTimeout covers the TCP and TLS handshakes with a distant peer whose round trip is not
	// known yet.
	addressTimeout = 2 * time.Second
	lookupTimeout  = 2 * time.Second
	// headStart is how long a new peer's better addresses may lag behind one that works. A join would
	// otherwise wait for addressTimeout.
	headStart = 300 * time.Millisecond
)

// probeAddresses tries all candidate addresses of the peer, and moves the route to the best. It starts
// over when the peer's first record arrives, which may have the only address that works.
func (c *routeCheck) probeAddresses(ctx context.Context) route.Pair {
	n := c.node
	_, hadRecord := n.Record(c.peer)
	pair := n.pair(c.peer)
	c.names = n.resolve(ctx, pair)
	candidates := pair.Candidates(c.names)
	attempts := make([]route.Attempt, len(candidates))
	apply := func() route.Pair {
		return c.change(func(p route.Pair) route.Route {
			if p.Peer.Gossip != pair.Peer.Gossip || p.Peer.Private != pair.Peer.Private {
				return p.Route // the peer has moved meanwhile
			}
			return p.WithAddress(attempts)
		})
	}

	type outcome struct {
		index  int
		result route.Result
	}
	outcomes := make(chan outcome, len(candidates))
	probing, cancel := context.WithCancel(ctx)
	defer cancel()
	gossipFailed := c.probed && c.best != route.Proven && c.best != route.Busy
	for i, candidate := range candidates {
		attempts[i].Candidate = candidate
		alsoControl := candidate.ControlPort != 0 || pair.ControlOnly || gossipFailed && !pair.Peer.NATed()
		go func() { outcomes <- outcome{i, n.probeAddress(probing, pair, candidate, alsoControl)} }()
	}

	isNew := !c.probedRecord && pair.Route == route.Route{} && pair.NeedsProbe()
	var impatient <-chan time.Time
	for left := len(candidates); left > 0; {
		select {
		case o := <-outcomes:
			left--
			attempts[o.index].Result = o.result
			if isNew && o.result >= route.ProvenControl && impatient == nil {
				impatient = time.After(headStart + n.trips.to(c.peer))
			}
		case <-impatient:
			apply()
		case <-c.woken:
			if _, hasRecord := n.Record(c.peer); hasRecord && !hadRecord {
				cancel()
				return c.probeAddresses(ctx)
			}
		}
	}

	c.best, c.probed, c.probedRecord = route.Best(attempts), true, hadRecord
	if ctx.Err() != nil {
		return pair
	}
	return apply()
}

// probeAddress connects to a peer's gossip port at a candidate address and, if alsoControl is set, to
// its control port. A router may forward only that one.
func (n *Node) probeAddress(
	ctx context.Context, pair route.Pair, at route.Candidate, alsoControl bool,
) route.Result {
	id := pair.Peer.Node
	ctx, cancel := context.WithTimeout(ctx, addressTimeout+dialTrips*n.trips.to(id))
	var control sync.WaitGroup
	defer control.Wait()
	defer cancel()

	controlProven := false
	if alsoControl && n.ProveControl != nil {
		port := pair.Peer.Control.Port()
		if at.ControlPort != 0 {
			port = at.ControlPort
		}
		control.Go(func() { controlProven = n.ProveControl(ctx, id, netip.AddrPortFrom(at.Addr, port)) == nil })
	}

	result := resultOf(n.authenticateAt(ctx, id, netip.AddrPortFrom(at.Addr, pair.Peer.Gossip.Port())))
	if result == route.Proven {
		return result
	}
	control.Wait()
	if controlProven {
		return route.ProvenControl
	}
	return result
}

// resultOf classifies the outcome of opening a stream.
func resultOf(err error) route.Result {
	_, isOtherIdentity := errors.AsType[*overlay.Error](err)
	switch {
	case err == nil:
		return route.Proven
	case isNoPath(err):
		return route.Silent
	case isOtherIdentity:
		return route.Foreign
	case errors.Is(err, context.DeadlineExceeded):
		return route.Busy
	}
	return route.Refused
}

// authenticateAt returns nil if a node proves its identity at an address. It also sends this node's
// record, which the node needs to find its own route.
func (n *Node) authenticateAt(ctx context.Context, id overlay.NodeID, at netip.AddrPort) error {
	conn, err := n.wire.Dial(ctx, hostPort(at), id)
	if err != nil {
		return err
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	n.trips.note(id, conn)

	announcement := frame{Kind: kindNodes, From: n.Self, Nodes: []overlay.SignedNode{n.signedSelf()}}
	if ack, err := sendAndReceive(conn, announcement); err == nil { // the handshake was the proof
		n.AddNodes(ack.Nodes)
	}
	return nil
}

// resolve looks up the names of a pair's peer. A name that fails has no addresses.
func (n *Node) resolve(ctx context.Context, pair route.Pair) (names route.Resolved) {
	if !pair.HasNames() {
		return names
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	var lookups sync.WaitGroup
	lookups.Go(func() { names.Host = n.lookup(ctx, pair.Peer.Host) })
	host, port, _ := net.SplitHostPort(pair.Hint) // both are empty without a hint
	if number, err := strconv.ParseUint(port, 10, 16); err == nil {
		names.Hint, names.HintPort = n.lookup(ctx, host), uint16(number)
	}
	lookups.Wait()
	return names
}

// lookup returns the addresses of a host name or a numeric address, in a stable order.
func (n *Node) lookup(ctx context.Context, host string) []netip.Addr {
	if host == "" {
		return nil
	}
	resolve := n.Resolve
	if resolve == nil {
		resolve = net.DefaultResolver.LookupNetIP
	}

	addrs, err := resolve(ctx, "ip", host)
	if err != nil {
		n.Log.Debug("failed to resolve a node's name", "name", host, "err", err)
	}
	for i, a := range addrs {
		addrs[i] = a.Unmap()
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return addrs
}

package cluster

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

// Before a node is taken in, the manager that it asks dials it back: the gossip port by TCP and
// UDP, and the data path by UDP. While it joins, the node answers there with the request's
// Probe: by TCP at once, by UDP to a packet that has it. That the node has no VXLAN device yet
// leaves the data path's port free for that.
//
// The manager dials addresses alone from which it was shown the token a moment ago, and there
// heddle's ports: nobody can have it look into hosts of others. What it has not seen it does not
// try.

const (
	dialTime  = 1200 * time.Millisecond // for all ports at the same time
	udpEvery  = 150 * time.Millisecond  // between two tries
	probeSize = 16

	defaultGossipPort = 5378
)

// DialBack tries the ports of a node that wants to join. Who has no valid token is dialled by
// nobody: Join tells it why.
func (ts *tokens) DialBack(
	ctx context.Context, r rpc.JoinRequest, source netip.Addr,
) (rpc.JoinReply, error) {
	v := ts.state.View()
	if ts.showToken(ctx, r.Secret, source) != nil || len(r.Probe) != probeSize {
		return rpc.JoinReply{}, nil
	}
	if p := v.Params; r.DataPath.IsValid() && r.DataPath.Addr().Is6() != p.DataPath6 {
		return rpc.JoinReply{}, overlay.Errorf(overlay.Denied,
			"the data path %s is not of the cluster's family; give an address of the other with --data-path-addr",
			r.DataPath.Addr())
	}
	ctx, cancel := context.WithTimeout(ctx, dialTime)
	defer cancel()
	tries := ts.dialable(v, r)
	var wg sync.WaitGroup
	for i := range tries {
		wg.Go(func() {
			try := dialTCP
			if tries[i].Proto == "udp" {
				try = dialUDP
			}
			if err := try(ctx, tries[i].Addr, r.Probe); err != nil {
				tries[i].Err = reasonOf(err)
			}
		})
	}
	wg.Wait()
	reply := rpc.JoinReply{V: 1, Manager: v.Nodes[ts.Self].Name, Source: source}
	for _, t := range tries {
		if t.Err != "" {
			reply.Blocked = append(reply.Blocked, t)
		}
	}
	return reply, nil
}

// dialable are the ports of a joining node that a manager may dial: heddle's own, at addresses from
// which the node was seen.
func (ts *tokens) dialable(v *state.View, r rpc.JoinRequest) (out []rpc.Blocked) {
	gossips := r.Gossip.Port() == defaultGossipPort
	for _, n := range v.Nodes {
		gossips = gossips || n.Gossip.Port() == r.Gossip.Port()
	}
	if gossips && ts.guests.seen(r.Secret, r.Gossip.Addr(), ts.Now()) {
		out = append(out, rpc.Blocked{Proto: "tcp", Addr: r.Gossip},
			rpc.Blocked{Proto: "udp", Addr: r.Gossip})
	}
	if r.DataPath.Port() == v.Params.DataPathPort &&
		ts.guests.seen(r.Secret, r.DataPath.Addr(), ts.Now()) {
		out = append(out, rpc.Blocked{Proto: "udp", Addr: r.DataPath})
	}
	return out
}

// reasonOf is what a failed dial means to a reader.
func reasonOf(err error) string {
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return "refused"
	case errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		return "no route, or rejected by a firewall"
	case errors.Is(err, errStranger):
		return err.Error()
	}
	return "no answer"
}

var errStranger = errors.New("another host answers there")

func dialTCP(ctx context.Context, at netip.AddrPort, probe []byte) error {
	var d net.Dialer
	c, err := d.DialContext(ctx, "tcp", at.String())
	if err != nil {
		return err
	}
	defer c.Close()
	if end, ok := ctx.Deadline(); ok {
		_ = c.SetDeadline(end)
	}
	got := make([]byte, len(probe))
	if _, err := io.ReadFull(c, got); err != nil {
		return err
	}
	if !bytes.Equal(got, probe) {
		return errStranger
	}
	return nil
}

// hostsOwn is the priority of what the host itself sends to the data path's port (socket(7)): what
// programs send there with another is dropped, since it may be forged VXLAN.
const hostsOwn = 8

func dialUDP(ctx context.Context, at netip.AddrPort, probe []byte) error {
	d := net.Dialer{Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) {
			_ = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_PRIORITY, hostsOwn)
		}) // takes root
	}}
	c, err := d.DialContext(ctx, "udp", at.String())
	if err != nil {
		return err
	}
	defer c.Close()
	for last := error(nil); ; {
		if ctx.Err() != nil {
			return errors.Join(last, ctx.Err())
		}
		_, err := c.Write(probe)
		if err == nil {
			_ = c.SetReadDeadline(time.Now().Add(udpEvery))
			got := make([]byte, 2*len(probe))
			var n int
			if n, err = c.Read(got); err == nil && bytes.Equal(got[:n], probe) {
				return nil
			}
		}
		if t, ok := errors.AsType[net.Error](err); !ok ||
			!t.Timeout() { // at once: not to try in a loop
			last = err
			select {
			case <-time.After(udpEvery):
			case <-ctx.Done():
			}
		}
	}
}

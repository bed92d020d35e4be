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
	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay"
)

// Before admitting a node, the manager dials it back: the gossip port over TCP and UDP, and the
// data-path port over UDP. The joining node replies with the request's Probe, immediately on TCP
// and as an echo on UDP. It has no VXLAN device yet, so the data-path port is free.
//
// The manager dials only heddle's ports, and only on addresses that have just presented the token,
// so it cannot be used to scan other hosts.

const (
	// dialBackTimeout is the time for all ports, which are dialed concurrently. Once one has
	// responded, the others get three times its response time in addition, up to maxExtraTime.
	dialBackTimeout  = 1200 * time.Millisecond
	maxExtraTime     = 2 * time.Second
	udpRetryInterval = 150 * time.Millisecond // retry interval
	probeSize        = 16

	defaultGossipPort = 5378
)

// DialBack checks that a joining node's ports are reachable. It dials nothing if the token is
// invalid; Join reports that error.
func (ts *tokens) DialBack(
	ctx context.Context, r rpc.JoinRequest, source netip.Addr,
) (rpc.JoinReply, error) {
	v := ts.state.View()
	valid := ts.presentToken(ctx, r.Secret, source) == nil
	if valid && isRelayed(r.Control, r.Gossip) {
		// The leader checks again, but it may run a version that does not.
		return rpc.JoinReply{}, ts.checkNATedJoin(ctx, r)
	}
	if !valid || len(r.Probe) != probeSize {
		return rpc.JoinReply{}, nil
	}
	if p := v.Params; r.DataPath.IsValid() && r.DataPath.Addr().Is6() != p.DataPath6 {
		return rpc.JoinReply{}, overlay.Errorf(overlay.Denied,
			"data-path address %s is not in the cluster's address family; choose another with --data-path-addr",
			r.DataPath.Addr())
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	begun, timeout := time.Now(), time.AfterFunc(dialBackTimeout, cancel)
	defer timeout.Stop()
	responded := sync.OnceFunc(func() {
		took := time.Since(begun)
		timeout.Reset(dialBackTimeout + min(3*took, maxExtraTime) - took)
	})
	ports := ts.dialable(v, r)
	var wg sync.WaitGroup
	for i := range ports {
		wg.Go(func() {
			dial := dialTCP
			if ports[i].Proto == "udp" {
				dial = dialUDP
			}
			if err := dial(ctx, ports[i].Addr, r.Probe); err != nil {
				ports[i].Err = reasonOf(err)
			} else {
				responded()
			}
		})
	}
	wg.Wait()
	reply := rpc.JoinReply{V: 1, Manager: v.Nodes[ts.Self].Name, Source: source}
	for _, t := range ports {
		if t.Err != "" {
			reply.Blocked = append(reply.Blocked, t)
		}
	}
	return reply, nil
}

// dialable returns the ports of a joining node that the manager may dial: heddle's own, on
// addresses that have presented the token.
func (ts *tokens) dialable(v *state.View, r rpc.JoinRequest) (out []rpc.Blocked) {
	isGossipPort := r.Gossip.Port() == defaultGossipPort
	for _, n := range v.Nodes {
		isGossipPort = isGossipPort || n.Gossip.Port() == r.Gossip.Port()
	}
	if isGossipPort && ts.attempts.seen(r.Secret, r.Gossip.Addr(), ts.Now()) {
		out = append(out, rpc.Blocked{Proto: "tcp", Addr: r.Gossip},
			rpc.Blocked{Proto: "udp", Addr: r.Gossip})
	}
	if r.DataPath.Port() == v.Params.DataPathPort &&
		ts.attempts.seen(r.Secret, r.DataPath.Addr(), ts.Now()) {
		out = append(out, rpc.Blocked{Proto: "udp", Addr: r.DataPath})
	}
	return out
}

// reasonOf describes a dial error for the operator.
func reasonOf(err error) string {
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return "refused"
	case errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		return "no route, or rejected by a firewall"
	case errors.Is(err, errWrongHost):
		return err.Error()
	}
	return "no response"
}

var errWrongHost = errors.New("a different host responded")

func dialTCP(ctx context.Context, at netip.AddrPort, probe []byte) error {
	c, err := tcpconn.Connect(ctx, at.String())
	if err != nil {
		return err
	}
	defer c.Close()
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer stop()
	got := make([]byte, len(probe))
	if _, err := io.ReadFull(c, got); err != nil {
		return err
	}
	if !bytes.Equal(got, probe) {
		return errWrongHost
	}
	return nil
}

// hostPriority is the SO_PRIORITY (socket(7)) of the host's own packets to the data-path port.
// Local packets with any other priority are dropped as possibly spoofed VXLAN.
const hostPriority = 8

func dialUDP(ctx context.Context, at netip.AddrPort, probe []byte) error {
	d := net.Dialer{Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) {
			_ = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_PRIORITY, hostPriority)
		}) // requires root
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
			_ = c.SetReadDeadline(time.Now().Add(udpRetryInterval))
			got := make([]byte, 2*len(probe))
			var n int
			if n, err = c.Read(got); err == nil && bytes.Equal(got[:n], probe) {
				return nil
			}
		}
		if t, ok := errors.AsType[net.Error](err); !ok ||
			!t.Timeout() { // failed immediately; avoid a busy loop
			last = err
			select {
			case <-time.After(udpRetryInterval):
			case <-ctx.Done():
			}
		}
	}
}

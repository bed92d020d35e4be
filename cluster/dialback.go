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
	udpRetryInterval = 150 * time.Millisecond
	probeSize        = 16

	defaultGossipPort = 5378
)

// DialBack checks that a joining node's ports are reachable. It dials nothing if the token is
// invalid; Join reports that error.
func (ts *tokens) DialBack(ctx context.Context, r rpc.JoinRequest, source netip.Addr) (rpc.JoinReply, error) {
	v := ts.state.View()
	if err := ts.presentToken(ctx, r.Secret, source); err != nil {
		return rpc.JoinReply{}, nil
	}
	if err := ts.checkAddressTakeover(v, r); err != nil {
		return rpc.JoinReply{}, err
	}
	if isRelayed(r.Control, r.Gossip) {
		// The leader checks again, but it may run a version that does not.
		return rpc.JoinReply{}, ts.checkNATedJoin(r)
	}
	if len(r.Probe) != probeSize {
		return rpc.JoinReply{}, nil
	}
	if r.DataPath.IsValid() && r.DataPath.Addr().Is6() != v.Params.DataPath6 {
		return rpc.JoinReply{}, overlay.Errorf(overlay.Denied,
			"data-path address %s is not in the cluster's address family; choose another with --data-path-addr",
			r.DataPath.Addr())
	}

	blocked := findBlocked(ctx, ts.dialable(v, r), func(ctx context.Context, port rpc.Blocked) error {
		if port.Proto == "udp" {
			return dialUDP(ctx, port.Addr, r.Probe)
		}
		return dialTCP(ctx, port.Addr, r.Probe)
	})
	return rpc.JoinReply{V: 1, Manager: v.Nodes[ts.Self].Name, Source: source, Blocked: blocked}, nil
}

// dialable returns the ports of a joining node that the manager may dial: heddle's own, on
// addresses that have presented the token.
func (ts *tokens) dialable(v *state.View, r rpc.JoinRequest) (ports []rpc.Blocked) {
	if isGossipPort(v, r.Gossip.Port()) && ts.attempts.seen(r.Secret, r.Gossip.Addr(), ts.Now()) {
		ports = append(ports, rpc.Blocked{Proto: "tcp", Addr: r.Gossip}, rpc.Blocked{Proto: "udp", Addr: r.Gossip})
	}
	if r.DataPath.Port() == v.Params.DataPathPort && ts.attempts.seen(r.Secret, r.DataPath.Addr(), ts.Now()) {
		ports = append(ports, rpc.Blocked{Proto: "udp", Addr: r.DataPath})
	}
	return ports
}

// isGossipPort reports whether port is the default gossip port or that of a member.
func isGossipPort(v *state.View, port uint16) bool {
	for _, n := range v.Nodes {
		if n.Gossip.Port() == port {
			return true
		}
	}
	return port == defaultGossipPort
}

// findBlocked dials the ports concurrently, and returns those that fail, with the reason.
func findBlocked(ctx context.Context, ports []rpc.Blocked, dial func(context.Context, rpc.Blocked) error) (blocked []rpc.Blocked) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	start := time.Now()
	timeout := time.AfterFunc(dialBackTimeout, cancel)
	defer timeout.Stop()
	extendTimeout := sync.OnceFunc(func() {
		elapsed := time.Since(start)
		timeout.Reset(dialBackTimeout + min(3*elapsed, maxExtraTime) - elapsed)
	})

	var wg sync.WaitGroup
	for i, port := range ports {
		wg.Go(func() {
			if err := dial(ctx, port); err != nil {
				ports[i].Err = reasonOf(err)
				return
			}
			extendTimeout()
		})
	}
	wg.Wait()

	for _, port := range ports {
		if port.Err != "" {
			blocked = append(blocked, port)
		}
	}
	return blocked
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

// dialTCP connects to addr and expects it to send probe.
func dialTCP(ctx context.Context, addr netip.AddrPort, probe []byte) error {
	conn, err := tcpconn.Connect(ctx, addr.String())
	if err != nil {
		return err
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()

	reply := make([]byte, len(probe))
	if _, err := io.ReadFull(conn, reply); err != nil {
		return err
	}
	if !bytes.Equal(reply, probe) {
		return errWrongHost
	}
	return nil
}

// hostPriority is the SO_PRIORITY (socket(7)) of the host's own packets to the data-path port.
// Local packets with any other priority are dropped as possibly spoofed VXLAN.
const hostPriority = 8

// setHostPriority is a net.Dialer's Control function. Setting the priority requires root.
func setHostPriority(_, _ string, c syscall.RawConn) error {
	return c.Control(func(fd uintptr) {
		_ = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_PRIORITY, hostPriority)
	})
}

// dialUDP sends probe to addr until it is echoed or ctx is done.
func dialUDP(ctx context.Context, addr netip.AddrPort, probe []byte) error {
	dialer := net.Dialer{Control: setHostPriority}
	conn, err := dialer.DialContext(ctx, "udp", addr.String())
	if err != nil {
		return err
	}
	defer conn.Close()

	var lastErr error
	for ctx.Err() == nil {
		echoed, err := sendProbe(conn, probe)
		if echoed {
			return nil
		}
		if netErr, ok := errors.AsType[net.Error](err); ok && netErr.Timeout() {
			continue
		}

		// It failed immediately; avoid a busy loop.
		lastErr = err
		select {
		case <-time.After(udpRetryInterval):
		case <-ctx.Done():
		}
	}
	return errors.Join(lastErr, ctx.Err())
}

// sendProbe sends one datagram, and waits up to udpRetryInterval for its echo.
func sendProbe(conn net.Conn, probe []byte) (echoed bool, err error) {
	if _, err := conn.Write(probe); err != nil {
		return false, err
	}

	_ = conn.SetReadDeadline(time.Now().Add(udpRetryInterval))
	reply := make([]byte, 2*len(probe)) // so that a longer datagram is not truncated to a match
	n, err := conn.Read(reply)
	if err != nil {
		return false, err
	}
	return bytes.Equal(reply[:n], probe), nil
}

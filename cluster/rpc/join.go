package rpc

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// JoinConn is a connection to a manager of the cluster that issued a join token.
type JoinConn struct {
	conn  *tls.Conn
	at    string
	token pki.Token
}

// DialJoin connects to a manager at HOST:PORT and verifies that it belongs to the token's cluster.
func DialJoin(ctx context.Context, at string, token pki.Token) (*JoinConn, error) {
	return dialJoin(ctx, "tcp", at, token, &net.Dialer{})
}

// Redial opens another connection to the same manager. It keeps the address family, so that the
// manager sees the same source address.
func (c *JoinConn) Redial(ctx context.Context) (*JoinConn, error) {
	return c.RedialOver(ctx, c.Remote().Is6())
}

// RedialOver is Redial over IPv6 or IPv4. To change the family, the manager must have been given by a
// name that has addresses in both.
func (c *JoinConn) RedialOver(ctx context.Context, ipv6 bool) (*JoinConn, error) {
	network := "tcp4"
	if ipv6 {
		network = "tcp6"
	}
	return dialJoin(ctx, network, c.at, c.token, &net.Dialer{})
}

// PresentToken presents the token from another local address. The manager dials back only addresses
// that have done so.
func (c *JoinConn) PresentToken(ctx context.Context, from netip.Addr) error {
	ctx, cancel := context.WithTimeout(ctx, presentTimeout+presentTrips*c.RoundTrip())
	defer cancel()

	local := net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0))
	conn, err := dialJoin(ctx, "tcp", c.at, c.token, &net.Dialer{LocalAddr: local})
	if err != nil {
		return err
	}
	defer conn.Close()

	settings, err := conn.Terms(ctx)
	if err != nil {
		return err
	}
	if settings.Source.IsValid() && settings.Source != from {
		return overlay.Errorf(overlay.Unavailable, "manager %s sees %s as %s", c.at, from, settings.Source)
	}
	return nil
}

const (
	presentTimeout = time.Second // for an address to reach a nearby manager
	presentTrips   = 8           // three round trips, and the retransmission of one packet
)

// RoundTrip returns the round-trip time to the manager.
func (c *JoinConn) RoundTrip() time.Duration { return tcpconn.RoundTrip(c.conn) }

func dialJoin(ctx context.Context, network, at string, token pki.Token, from *net.Dialer) (*JoinConn, error) {
	host, port, err := net.SplitHostPort(at)
	if err != nil {
		return nil, overlay.Errorf(overlay.Invalid, "invalid manager address %q; use HOST or HOST:PORT", at)
	}

	ctx, cancel := context.WithTimeout(ctx, RequestTimeout)
	defer cancel()
	dialer := tls.Dialer{NetDialer: from, Config: pki.ForJoin(token.CA, time.Now)}
	conn, err := dialer.DialContext(ctx, network, at)
	if err != nil {
		return nil, explainDialError(err, at, host, port)
	}
	return &JoinConn{conn: conn.(*tls.Conn), at: at, token: token}, nil
}

// explainDialError adds the likely cause and remedy to a failed connection to a manager.
func explainDialError(err error, at, host, port string) error {
	if rejection, ok := errors.AsType[*overlay.Error](err); ok {
		return overlay.Errorf(rejection.Kind, "manager %s: %w", at, rejection)
	}
	if strings.Contains(err.Error(), "no application protocol") {
		return overlay.Errorf(overlay.Denied,
			"%s is not a manager; run `heddle node ls` in the cluster to find one", at)
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
		return overlay.Errorf(overlay.Unavailable,
			"cannot reach manager %s (%w); check the address, that heddle is running on %s, and that its firewall allows %s/tcp",
			at, op.Err, host, port)
	}
	return overlay.Errorf(overlay.Unavailable,
		"no heddle manager responded on %s (%w); check the address and port", at, err)
}

// Local returns the connection's local address.
func (c *JoinConn) Local() netip.Addr {
	return c.conn.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
}

// Remote returns the address at which the manager was reached.
func (c *JoinConn) Remote() netip.Addr {
	return c.conn.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
}

// Manager returns the manager's HOST:PORT.
func (c *JoinConn) Manager() string { return c.at }

// ManagerID returns the node ID in the manager's certificate.
func (c *JoinConn) ManagerID() overlay.NodeID {
	id, _ := pki.Peer(c.conn.ConnectionState()) // the handshake has verified it
	return id
}

// Close closes the connection.
func (c *JoinConn) Close() error { return c.conn.Close() }

// Terms fetches the settings that a node needs before it joins. A connection serves only one
// request.
func (c *JoinConn) Terms(ctx context.Context) (t Terms, err error) {
	t, err = terms.Ask(ctx, c.callClient(), calls.To{}, TermsRequest{Secret: c.token.Secret[:]})
	if err != nil {
		return t, err
	}
	return t, overlay.CheckVersion("join", t.V)
}

// Join asks to join the cluster. A connection serves only one request. Retrying with the same node
// ID and key is safe and uses the token only once. A reply with Blocked set is a refusal.
func (c *JoinConn) Join(ctx context.Context, req JoinRequest) (JoinReply, error) {
	req.V = 1
	req.Secret = c.token.Secret[:]
	reply, err := join.Ask(ctx, c.callClient(), calls.To{}, req)
	if err != nil {
		return JoinReply{}, err
	}
	if err := overlay.CheckVersion("join", reply.V); err != nil || len(reply.Blocked) > 0 {
		return reply, err
	}

	if !pki.IsAncestor(c.token.CA, reply.CA, reply.Former) {
		return JoinReply{}, overlay.Errorf(overlay.Denied,
			"manager %s returned a CA that does not match the token", c.at)
	}
	if reply.Node.ID != req.Node || reply.ClusterState.Place != reply.Place {
		return JoinReply{}, overlay.Errorf(overlay.Internal,
			"manager %s returned a reply for another node or cluster", c.at)
	}
	return reply, nil
}

func (c *JoinConn) callClient() calls.Client { return calls.Client{Send: c.send} }

// send sends the connection's only request.
func (c *JoinConn) send(
	ctx context.Context, method, target string, body []byte,
) (resp *http.Response, err error) {
	ctx, cancel := context.WithTimeout(ctx, Latency(c.RoundTrip).Extend(2*RequestTimeout, RequestTrips))
	stop := context.AfterFunc(ctx, func() { c.conn.Close() })
	release := func() {
		stop()
		cancel()
	}

	transport := &http.Transport{
		DisableKeepAlives: true,
		DialTLSContext: func(context.Context, string, string) (net.Conn, error) {
			return c.conn, nil
		},
	}

	req, err := newRequest(ctx, "manager", method, target, body)
	if err == nil {
		sendUser(req)
		resp, err = transport.RoundTrip(req)
	}
	if err != nil {
		release()
		return nil, overlay.Errorf(overlay.Unavailable,
			"lost the connection to manager %s while joining (%w); run the same command again", c.at, err)
	}

	resp.Body = &cancelOnClose{ReadCloser: resp.Body, cancel: release}
	return resp, nil
}

// PredecessorPending returns the refusal of a join that may succeed once an ephemeral node is found silent.
func PredecessorPending(node, reason string) error {
	return overlay.CodePredecessorPending.Errorf(overlay.Exists,
		"ephemeral node %s has this host's name or address, and may still be running (%s); rename this host with `hostnamectl set-hostname`, or run `heddle node rm %[1]s` if the other node is gone",
		node, reason)
}

// IsPredecessorPending reports whether a join has failed with [PredecessorPending].
func IsPredecessorPending(err error) bool {
	return overlay.HasCode(err, overlay.CodePredecessorPending)
}

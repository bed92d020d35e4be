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
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// JoinConn is a connection to a manager of the cluster that a token is for.
type JoinConn struct {
	conn  *tls.Conn
	at    string
	token pki.Token
}

// DialJoin connects to a manager at HOST:PORT and makes sure that it is of the token's cluster.
func DialJoin(ctx context.Context, at string, token pki.Token) (*JoinConn, error) {
	return dialJoin(ctx, at, token, &net.Dialer{})
}

// Show lets the manager see this host at another of its addresses, too: it dials no other back.
func (c *JoinConn) Show(ctx context.Context, from netip.Addr) error {
	ctx, cancel := context.WithTimeout(ctx, showTime)
	defer cancel()
	local := net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0))
	again, err := dialJoin(ctx, c.at, c.token, &net.Dialer{LocalAddr: local})
	if err != nil {
		return err
	}
	defer again.Close()
	t, err := again.Terms(ctx)
	if err == nil && t.Source.IsValid() && t.Source != from {
		err = overlay.Errorf(overlay.Unavailable, "manager %s sees %s as %s", c.at, from, t.Source)
	}
	return err
}

// showTime is enough for an address from which a manager can be reached at all.
const showTime = time.Second

func dialJoin(
	ctx context.Context, at string, token pki.Token, from *net.Dialer,
) (*JoinConn, error) {
	host, port, err := net.SplitHostPort(at)
	if err != nil {
		return nil, overlay.Errorf(overlay.Invalid,
			"manager address %q is malformed; write HOST or HOST:PORT", at)
	}
	ctx, cancel := context.WithTimeout(ctx, Patience)
	defer cancel()
	d := tls.Dialer{NetDialer: from, Config: pki.ForJoin(token.CA, time.Now)}
	c, err := d.DialContext(ctx, "tcp", at)
	if err == nil {
		return &JoinConn{c.(*tls.Conn), at, token}, nil
	}
	if e, ok := errors.AsType[*overlay.Error](err); ok {
		return nil, overlay.Errorf(e.Kind, "manager %s: %w", at, e)
	}
	if strings.Contains(err.Error(), "no application protocol") {
		return nil, overlay.Errorf(overlay.Denied,
			"%s is no manager; name one (`heddle node ls` in the cluster shows them)", at)
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
		return nil, overlay.Errorf(overlay.Unavailable, "manager %s can't be reached (%w); check the address, that heddle runs on %s, and that its firewall lets %s/tcp in", at, op.Err, host, port)
	}
	return nil, overlay.Errorf(overlay.Unavailable,
		"no heddle manager answers on %s (%w); check the address and the port", at, err)
}

// Local is the address of this host that the manager was reached from.
func (c *JoinConn) Local() netip.Addr {
	return c.conn.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
}

// Manager is HOST:PORT of the manager.
func (c *JoinConn) Manager() string { return c.at }

// Close closes the connection.
func (c *JoinConn) Close() error { return c.conn.Close() }

// Terms asks what a node must know before it can join, once for a connection.
func (c *JoinConn) Terms(ctx context.Context) (t Terms, err error) {
	t, err = terms.Ask(ctx, c.asked(), calls.To{}, TermsRequest{c.token.Secret[:]})
	if err != nil {
		return t, err
	}
	return t, overlay.CheckVersion("join", t.V)
}

// Join asks to be taken in, once for a connection. It is safe to repeat with the same node ID
// and key: the answer is the same, and costs the token one use. A reply with Blocked is a
// refusal.
func (c *JoinConn) Join(ctx context.Context, r JoinRequest) (JoinReply, error) {
	r.V, r.Secret = 1, c.token.Secret[:]
	reply, err := join.Ask(ctx, c.asked(), calls.To{}, r)
	if err != nil {
		return JoinReply{}, err
	}
	if err := overlay.CheckVersion("join", reply.V); err != nil || len(reply.Blocked) > 0 {
		return reply, err
	}
	if !pki.Leads(c.token.CA, reply.CA, reply.Former) {
		return JoinReply{}, overlay.Errorf(overlay.Denied,
			"manager %s answered with another CA than the token's", c.at)
	}
	if reply.Node.ID != r.Node || reply.Facts.Place != reply.Place {
		return JoinReply{}, overlay.Errorf(overlay.Internal,
			"manager %s answered for another node or cluster", c.at)
	}
	return reply, nil
}

func (c *JoinConn) asked() calls.Client { return calls.Client{Send: c.send} }

func (c *JoinConn) send(
	ctx context.Context, method, target string, body []byte,
) (resp *http.Response, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*Patience)
	stop := context.AfterFunc(ctx, func() { c.conn.Close() })
	end := func() { stop(); cancel() }
	t := &http.Transport{
		DisableKeepAlives: true,
		DialTLSContext: func(context.Context, string, string) (net.Conn, error) {
			return c.conn, nil
		},
	}
	req, err := newRequest(ctx, "manager", method, target, body)
	if err == nil {
		resp, err = t.RoundTrip(req)
	}
	if err != nil {
		end()
		return nil, overlay.Errorf(overlay.Unavailable,
			"manager %s went away in the middle of the join (%w); run the same command again", c.at, err)
	}
	resp.Body = &closing{resp.Body, end}
	return resp, nil
}

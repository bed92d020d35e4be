package cluster

import (
	"bytes"
	"context"
	"crypto/sha256"
	"net/netip"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

const (
	tokenWait          = 500 * time.Millisecond // for a token created on another manager to replicate
	joinAttemptTTL     = 10 * time.Second       // from presenting a token to joining
	maxJoinAttempts    = 4096
	refusalLogInterval = 10 * time.Second // minimum interval between logged refusals
)

// roleOf returns the role that a token grants, or "" if it is not valid.
func (ts *tokens) roleOf(t pki.Token) overlay.Role {
	for _, row := range ts.state.View().Tokens {
		if bytes.Equal(row.Hash, t.Hash()) && row.Live(ts.Now().Unix()) {
			return row.Role
		}
	}
	return ""
}

// presentToken checks a joining node's token and records its source address.
func (ts *tokens) presentToken(ctx context.Context, secret []byte, source netip.Addr) error {
	err := ts.checkToken(ctx, secret)
	if err == nil {
		ts.attempts.record(secret, source, ts.Now())
	} else if suppressed, due := ts.attempts.refuse(ts.Now()); due {
		ts.Log.Warn("refused a join request", "others-since-the-last-line", suppressed,
			journal.Event(event.Event{
				Kind: event.Node, Action: "refused",
				Attributes: map[string]string{"from": source.String(), "reason": err.Error()},
			}))
	}
	return err
}

// checkToken returns an error unless the token is valid. It waits briefly, because a follower may
// not have received a new token yet.
func (ts *tokens) checkToken(ctx context.Context, secret []byte) error {
	t := pki.Token{}
	if copy(t.Secret[:], secret) != len(t.Secret) || len(secret) != len(t.Secret) {
		return overlay.Errorf(overlay.Invalid, "join request has no token")
	}
	ctx, cancel := context.WithTimeout(ctx, tokenWait)
	defer cancel()
	for ctx.Err() == nil {
		changed := ts.state.Changed(ts.state.View().Revision)
		if ts.roleOf(t) != "" {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return overlay.Errorf(overlay.Denied,
		"join token is unknown, used up, expired or revoked; create one with `heddle token create worker` on a manager")
}

// Terms returns the settings that a node with a valid token needs before it joins.
func (ts *tokens) Terms(
	ctx context.Context, r rpc.TermsRequest, source netip.Addr,
) (rpc.Terms, error) {
	if err := ts.presentToken(ctx, r.Secret, source); err != nil {
		return rpc.Terms{}, err
	}
	p := ts.state.View().Params
	return rpc.Terms{V: 1, DataPathPort: p.DataPathPort, DataPath6: p.DataPath6, Source: source, Relays: true}, nil
}

// joinAttempts records which addresses have recently presented a valid token. The zero value is
// ready to use.
type joinAttempts struct {
	mu         sync.Mutex
	at         map[joinAttempt]time.Time
	lastLogged time.Time // when a refusal was last logged
	suppressed int       // refusals not logged since
}

type joinAttempt struct {
	token [sha256.Size]byte // hash of the secret
	addr  netip.Addr
}

func (g *joinAttempts) record(secret []byte, addr netip.Addr, now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for old, at := range g.at {
		if now.Sub(at) > joinAttemptTTL {
			delete(g.at, old)
		}
	}
	if g.at == nil {
		g.at = map[joinAttempt]time.Time{}
	}
	if len(g.at) < maxJoinAttempts {
		g.at[joinAttempt{sha256.Sum256(secret), addr}] = now
	}
}

// seen reports whether the token was recently presented from addr.
func (g *joinAttempts) seen(secret []byte, addr netip.Addr, now time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	at, ok := g.at[joinAttempt{sha256.Sum256(secret), addr}]
	return ok && now.Sub(at) <= joinAttemptTTL
}

// refuse counts a refusal. It reports whether to log it, and how many were suppressed since the
// last one logged.
func (g *joinAttempts) refuse(now time.Time) (suppressed int, due bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if now.Sub(g.lastLogged) < refusalLogInterval {
		g.suppressed++
		return 0, false
	}
	suppressed, g.suppressed, g.lastLogged = g.suppressed, 0, now
	return suppressed, true
}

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
	tokenWait   = 500 * time.Millisecond // for a token that was made at another manager
	guestTime   = 10 * time.Second       // between the token's showing and the join
	maxGuests   = 4096
	refuseEvery = 10 * time.Second // between two lines of the log about tokens that are refused
)

// roleOf is the role that a token gives now, or "".
func (ts *tokens) roleOf(t pki.Token) overlay.Role {
	for _, row := range ts.state.View().Tokens {
		if bytes.Equal(row.Hash, t.Hash()) && row.Live(ts.Now().Unix()) {
			return row.Role
		}
	}
	return ""
}

// showToken checks the secret of a node that wants to join, and notes where it comes from.
func (ts *tokens) showToken(ctx context.Context, secret []byte, source netip.Addr) error {
	err := ts.checkToken(ctx, secret)
	if err == nil {
		ts.guests.note(secret, source, ts.Now())
	} else if more, due := ts.guests.refuse(ts.Now()); due {
		ts.Log.Warn("a host that wants to join was refused", "others-since-the-last-line", more,
			journal.Event(event.Event{
				Kind: event.Node, Action: "refused",
				Attributes: map[string]string{"from": source.String(), "reason": err.Error()},
			}))
	}
	return err
}

// checkToken waits for a token that was made a moment ago, of which a follower may not have heard.
func (ts *tokens) checkToken(ctx context.Context, secret []byte) error {
	t := pki.Token{}
	if copy(t.Secret[:], secret) != len(t.Secret) || len(secret) != len(t.Secret) {
		return overlay.Errorf(overlay.Invalid, "the join request holds no token")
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
		"the join token is unknown here, used up, expired or revoked; make one with `heddle token create worker` on a manager")
}

// Terms is what a node with a token must know before it joins.
func (ts *tokens) Terms(
	ctx context.Context, r rpc.TermsRequest, source netip.Addr,
) (rpc.Terms, error) {
	if err := ts.showToken(ctx, r.Secret, source); err != nil {
		return rpc.Terms{}, err
	}
	p := ts.state.View().Params
	return rpc.Terms{V: 1, DataPathPort: p.DataPathPort, DataPath6: p.DataPath6, Source: source},
		nil
}

// guests are who has shown a valid token, and from where. The zero value is ready.
type guests struct {
	mu      sync.Mutex
	at      map[guest]time.Time
	refused time.Time // when the log told of one last
	more    int       // that it did not tell of
}

type guest struct {
	token [sha256.Size]byte // digest of its secret
	addr  netip.Addr
}

func (g *guests) note(secret []byte, addr netip.Addr, now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for old, at := range g.at {
		if now.Sub(at) > guestTime {
			delete(g.at, old)
		}
	}
	if g.at == nil {
		g.at = map[guest]time.Time{}
	}
	if len(g.at) < maxGuests {
		g.at[guest{sha256.Sum256(secret), addr}] = now
	}
}

// seen says whether a token was shown from an address a moment ago.
func (g *guests) seen(secret []byte, addr netip.Addr, now time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	at, ok := g.at[guest{sha256.Sum256(secret), addr}]
	return ok && now.Sub(at) <= guestTime
}

// refuse says whether the log is to tell of a refusal, and of how many it has not since it did
// last.
func (g *guests) refuse(now time.Time) (more int, due bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if now.Sub(g.refused) < refuseEvery {
		g.more++
		return 0, false
	}
	more, g.more, g.refused = g.more, 0, now
	return more, true
}

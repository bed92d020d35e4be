package cluster

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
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

// tokenWithSecret returns the token that a joining node presents.
func tokenWithSecret(secret []byte) (pki.Token, error) {
	var token pki.Token
	if len(secret) != len(token.Secret) {
		return token, overlay.Errorf(overlay.Invalid, "join request has no token")
	}
	copy(token.Secret[:], secret)
	return token, nil
}

// roleOf returns the role that a token grants, or "" if it is not valid.
func (ts *tokens) roleOf(token pki.Token) overlay.Role {
	for _, row := range ts.state.View().Tokens {
		if bytes.Equal(row.Hash, token.Hash()) && row.Live(ts.Now().Unix()) {
			return row.Role
		}
	}
	return ""
}

// presentToken checks a joining node's token and records its source address.
func (ts *tokens) presentToken(ctx context.Context, secret []byte, source netip.Addr) error {
	if err := ts.checkToken(ctx, secret); err != nil {
		ts.logRefusal(source, err)
		return err
	}
	ts.attempts.record(secret, source, ts.Now())
	return nil
}

// logRefusal logs a refused join request, at most once per refusalLogInterval.
func (ts *tokens) logRefusal(source netip.Addr, reason error) {
	suppressed, due := ts.attempts.refuse(ts.Now())
	if !due {
		return
	}
	ts.Log.Warn("refused a join request", "suppressed", suppressed, journal.Event(event.Event{
		Kind:       event.Node,
		Action:     "refused",
		Attributes: map[string]string{"from": source.String(), "reason": reason.Error()},
	}))
}

// checkToken returns an error unless the token is valid.
func (ts *tokens) checkToken(ctx context.Context, secret []byte) error {
	token, err := tokenWithSecret(secret)
	if err != nil {
		return err
	}

	// A new token usually replicates within tokenWait.
	if !ts.awaitToken(ctx, token, tokenWait) && !ts.isLeader() {
		if err := ts.catchUpWithToken(ctx, token); err != nil {
			return err
		}
	}
	if ts.roleOf(token) == "" {
		return overlay.Errorf(overlay.Denied,
			"join token is unknown, used up, expired or revoked; create one with `heddle token create worker` on a manager")
	}
	return nil
}

// catchUpWithToken waits for a token that this manager lacks. It returns nil at once if the leader
// lacks it too.
func (ts *tokens) catchUpWithToken(ctx context.Context, token pki.Token) error {
	deadline := time.Now().Add(ts.Latency.Extend(rpc.RequestTimeout, rpc.RequestTrips))
	_, err := ts.Client.TokenRole(ctx, token)
	if overlay.KindOf(err) == overlay.NotFound {
		return nil
	}

	// The caller is not authenticated, so it does not get the leader's error.
	if !ts.awaitToken(ctx, token, time.Until(deadline)) {
		return overlay.Errorf(overlay.Unavailable,
			"the manager cannot check the join token, because it is behind the leader or has none; run the same command again, or join through another manager")
	}
	return nil
}

// awaitToken reports whether this manager has the token, valid or not, within the timeout.
func (ts *tokens) awaitToken(ctx context.Context, token pki.Token, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	hash := hex.EncodeToString(token.Hash())
	for {
		changed := ts.state.Changed(ts.state.View().Revision)
		if _, err := ts.TokenRole(ctx, hash); err == nil {
			return true
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// Terms returns the settings that a node with a valid token needs before it joins.
func (ts *tokens) Terms(ctx context.Context, r rpc.TermsRequest, source netip.Addr) (rpc.Terms, error) {
	if err := ts.presentToken(ctx, r.Secret, source); err != nil {
		return rpc.Terms{}, err
	}

	params := ts.state.View().Params
	return rpc.Terms{
		V:            1,
		DataPathPort: params.DataPathPort,
		DataPath6:    params.DataPath6,
		Source:       source,
		Relays:       true,
		AnyFamily:    true,
	}, nil
}

// joinAttempts records which addresses have recently presented a valid token. The zero value is
// ready to use.
type joinAttempts struct {
	mu         sync.Mutex
	presented  map[joinAttempt]time.Time
	lastLogged time.Time // when a refusal was last logged
	suppressed int       // refusals not logged since
}

type joinAttempt struct {
	token [sha256.Size]byte // hash of the secret
	addr  netip.Addr
}

func newJoinAttempt(secret []byte, addr netip.Addr) joinAttempt {
	return joinAttempt{token: sha256.Sum256(secret), addr: addr}
}

// record notes that a valid token was presented from addr, and forgets expired attempts.
func (a *joinAttempts) record(secret []byte, addr netip.Addr, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()

	for old, at := range a.presented {
		if now.Sub(at) > joinAttemptTTL {
			delete(a.presented, old)
		}
	}

	if a.presented == nil {
		a.presented = map[joinAttempt]time.Time{}
	}
	if len(a.presented) < maxJoinAttempts {
		a.presented[newJoinAttempt(secret, addr)] = now
	}
}

// seen reports whether the token was recently presented from addr.
func (a *joinAttempts) seen(secret []byte, addr netip.Addr, now time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	at, ok := a.presented[newJoinAttempt(secret, addr)]
	return ok && now.Sub(at) <= joinAttemptTTL
}

// refuse counts a refusal. It reports whether to log it, and how many were suppressed since the
// last one logged.
func (a *joinAttempts) refuse(now time.Time) (suppressed int, due bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if now.Sub(a.lastLogged) < refusalLogInterval {
		a.suppressed++
		return 0, false
	}

	suppressed = a.suppressed
	a.suppressed = 0
	a.lastLogged = now
	return suppressed, true
}

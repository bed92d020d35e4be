package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/cluster/control"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

const (
	workerTokenTTL  = 24 * time.Hour
	managerTokenTTL = time.Hour
)

// tokens creates, revokes and lists join tokens, and checks those that joining nodes present.
type tokens struct {
	*consensus
	attempts joinAttempts
}

// Tokens returns the valid join tokens, newest first.
func (ts *tokens) Tokens(context.Context) ([]overlay.TokenRow, error) {
	rows, now := []overlay.TokenRow{}, ts.Now().Unix()
	for _, t := range ts.state.View().Tokens {
		if t.Live(now) {
			rows = append(rows, t.Row())
		}
	}
	slices.SortFunc(rows, func(a, b overlay.TokenRow) int {
		return cmp.Or(b.Created.Compare(a.Created), cmp.Compare(a.ID, b.ID))
	})
	return rows, nil
}

// CreateToken creates a join token and returns it with the join command.
func (ts *tokens) CreateToken(
	ctx context.Context, r overlay.TokenRequest,
) (overlay.TokenReply, error) {
	t, text, err := ts.newToken(ctx, r)
	if err != nil {
		return overlay.TokenReply{}, err
	}
	return ts.tokenReply(text)(propose[state.TokenResult](ctx, ts.consensus, "token",
		state.CreateToken{Token: t}))
}

// RotateTokens creates a join token and revokes all others of the same role.
func (ts *tokens) RotateTokens(
	ctx context.Context, r overlay.TokenRequest,
) (overlay.TokenReply, error) {
	t, text, err := ts.newToken(ctx, r)
	if err != nil {
		return overlay.TokenReply{}, err
	}
	return ts.tokenReply(text)(propose[state.TokenResult](ctx, ts.consensus, "rotate",
		state.RotateTokens{Token: t}))
}

// RevokeToken revokes a join token.
func (ts *tokens) RevokeToken(ctx context.Context, ref string) error {
	var all []string
	for id := range ts.state.View().Tokens {
		all = append(all, id)
	}
	id, err := overlay.Find("token", ref, all, func(id string) (string, string) { return id, id })
	if err != nil {
		return err
	}
	_, err = propose[state.TokenResult](ctx, ts.consensus, "revoke", state.RevokeToken{ID: id})
	return err
}

// newToken generates the requested token, using its role's defaults.
func (ts *tokens) newToken(
	ctx context.Context, r overlay.TokenRequest,
) (state.NewToken, string, error) {
	ttl, uses := workerTokenTTL, 0
	switch r.Role {
	case overlay.Worker:
	case overlay.Manager:
		ttl, uses = managerTokenTTL, 1
	default:
		return state.NewToken{}, "", overlay.Errorf(overlay.Invalid,
			"invalid role %q; use worker or manager", r.Role)
	}
	if r.TTL != nil {
		ttl = *r.TTL
	}
	if r.Uses != nil {
		uses = *r.Uses
	}
	if ttl < 0 || (ttl > 0 && ttl < time.Second) {
		return state.NewToken{}, "", overlay.Errorf(overlay.Invalid,
			"--ttl %v is too short; use at least 1s, or 0 for no expiry", ttl)
	}
	if uses < 0 {
		return state.NewToken{}, "", overlay.Errorf(overlay.Invalid,
			"--uses %d is negative; use 0 for unlimited uses", uses)
	}
	var id [6]byte
	_, _ = rand.Read(id[:]) // never fails
	v, now := ts.state.View(), ts.Now()
	tok := pki.NewToken(v.CA)
	if request := rpc.RequestOf(ctx); request != "" {
		ca, err := pki.LoadCA(v.CA, v.CAKey)
		if err != nil {
			return state.NewToken{}, "", err
		}
		tok = ca.TokenOf(request)
	}
	t := state.NewToken{
		ID: hex.EncodeToString(id[:]), Hash: tok.Hash(), Role: r.Role, Created: now.Unix(),
		Uses: uses,
	}
	if ttl > 0 {
		t.Expires = now.Add(ttl).Unix()
	}
	return t, tok.Text(), nil
}

func (ts *tokens) tokenReply(text string) func(state.TokenResult,
	error) (overlay.TokenReply, error) {
	return func(r state.TokenResult, err error) (overlay.TokenReply, error) {
		if err != nil {
			return overlay.TokenReply{}, err
		}
		at, _ := ts.address(ts.Self)
		return overlay.TokenReply{Row: r.Token.Row(), Token: text, Join: JoinLine(at, text)}, nil
	}
}

// JoinLine returns the command that joins a host to the cluster.
func JoinLine(manager netip.AddrPort, token string) string {
	at := manager.Addr().String()
	if manager.Port() != control.DefaultPort {
		at = manager.String()
	}
	return "heddle join " + at + " --token " + token
}

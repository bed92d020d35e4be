package cluster

import (
	"cmp"
	"context"
	"encoding/hex"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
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
	tokenIDSize     = 6 // bytes
)

// tokens creates, revokes and lists join tokens, and checks those that joining nodes present.
type tokens struct {
	*consensus
	isLeader func() bool
	attempts joinAttempts
}

// Tokens returns the valid join tokens, newest first.
func (ts *tokens) Tokens(context.Context) ([]overlay.TokenRow, error) {
	now := ts.Now().Unix()
	rows := []overlay.TokenRow{}
	for _, token := range ts.state.View().Tokens {
		if token.Live(now) {
			rows = append(rows, token.Row())
		}
	}

	slices.SortFunc(rows, func(a, b overlay.TokenRow) int {
		return cmp.Or(b.Created.Compare(a.Created), cmp.Compare(a.ID, b.ID))
	})
	return rows, nil
}

// TokenRole returns the role of the token with the given hash, in hex, even if it is no longer valid.
func (ts *tokens) TokenRole(_ context.Context, hash string) (overlay.Role, error) {
	for _, token := range ts.state.View().Tokens {
		if hex.EncodeToString(token.Hash) == hash {
			return token.Role, nil
		}
	}
	return "", overlay.Errorf(overlay.NotFound,
		"join token not found; create a new one with `heddle token create` on a manager")
}

// CreateToken creates a join token and returns it with the join command.
func (ts *tokens) CreateToken(ctx context.Context, r overlay.TokenRequest) (overlay.TokenReply, error) {
	token, text, err := ts.newToken(ctx, r)
	if err != nil {
		return overlay.TokenReply{}, err
	}
	return ts.commitToken(ctx, "token", state.CreateToken{Token: token}, text)
}

// RotateTokens creates a join token and revokes all others of the same role.
func (ts *tokens) RotateTokens(ctx context.Context, r overlay.TokenRequest) (overlay.TokenReply, error) {
	token, text, err := ts.newToken(ctx, r)
	if err != nil {
		return overlay.TokenReply{}, err
	}
	return ts.commitToken(ctx, "rotate", state.RotateTokens{Token: token}, text)
}

// commitToken proposes a command that adds a token, and returns the reply with the token's text.
func (ts *tokens) commitToken(
	ctx context.Context, step string, cmd state.Command, text string,
) (overlay.TokenReply, error) {
	result, err := propose[state.TokenResult](ctx, ts.consensus, step, cmd)
	if err != nil {
		return overlay.TokenReply{}, err
	}
	addr, _ := ts.address(ts.Self)
	return overlay.TokenReply{Row: result.Token.Row(), Token: text, Join: joinCommand(ts.Host, addr, text)}, nil
}

// RevokeToken revokes a join token.
func (ts *tokens) RevokeToken(ctx context.Context, ref string) error {
	ids := slices.Collect(maps.Keys(ts.state.View().Tokens))
	id, err := overlay.Find("token", ref, ids, func(id string) (string, string) { return id, id })
	if err != nil {
		return err
	}
	_, err = propose[state.TokenResult](ctx, ts.consensus, "revoke", state.RevokeToken{ID: id})
	return err
}

// newToken generates the requested token. It returns the part to store, and the text with the secret.
func (ts *tokens) newToken(
	ctx context.Context, r overlay.TokenRequest,
) (row state.NewToken, text string, err error) {
	ttl, uses, err := tokenLimits(r)
	if err != nil {
		return state.NewToken{}, "", err
	}
	labels, err := r.Node.NodeLabels(r.Role)
	if err != nil {
		return state.NewToken{}, "", err
	}
	token, err := ts.generateToken(ctx)
	if err != nil {
		return state.NewToken{}, "", err
	}

	now := ts.Now()
	row = state.NewToken{
		ID:      hex.EncodeToString(randomBytes(tokenIDSize)),
		Hash:    token.Hash(),
		Role:    r.Role,
		Created: now.Unix(),
		Uses:    uses,
		Labels:  labels,
	}
	if ttl > 0 {
		row.Expires = now.Add(ttl).Unix()
	}
	return row, token.Text(), nil
}

// generateToken returns a token with a new secret. If the request has an ID, the secret is derived
// from it, so that a retry returns the token that the first attempt stored.
func (ts *tokens) generateToken(ctx context.Context) (pki.Token, error) {
	v := ts.state.View()
	request := rpc.RequestOf(ctx)
	if request == "" {
		return pki.NewToken(v.CA), nil
	}

	ca, err := pki.LoadCA(v.CA, v.CAKey)
	if err != nil {
		return pki.Token{}, err
	}
	return ca.TokenOf(request), nil
}

// tokenLimits returns the requested lifetime and number of uses, or the defaults for the role. 0 means
// unlimited.
func tokenLimits(r overlay.TokenRequest) (ttl time.Duration, uses int, err error) {
	switch r.Role {
	case overlay.Worker:
		ttl = workerTokenTTL
	case overlay.Manager:
		ttl = managerTokenTTL
		uses = 1
	default:
		return 0, 0, overlay.Errorf(overlay.Invalid, "invalid role %q; use worker or manager", r.Role)
	}

	if r.TTL != nil {
		ttl = *r.TTL
	}
	if r.Uses != nil {
		uses = *r.Uses
	}

	if ttl != 0 && ttl < time.Second {
		return 0, 0, overlay.Errorf(overlay.Invalid,
			"--ttl %v is too short; use at least 1s, or 0 for no expiry", ttl)
	}
	if uses < 0 {
		return 0, 0, overlay.Errorf(overlay.Invalid, "--uses %d is negative; use 0 for unlimited uses", uses)
	}
	return ttl, uses, nil
}

// joinCommand returns the command that joins a host to the cluster. name is the DNS name that the
// manager advertises, or "".
func joinCommand(name string, manager netip.AddrPort, token string) string {
	addr := cmp.Or(name, manager.Addr().String())
	if manager.Port() != control.DefaultPort {
		addr = net.JoinHostPort(addr, strconv.Itoa(int(manager.Port())))
	}
	return "heddle join " + addr + " --token " + token
}

package cluster

import (
	"context"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

// A retried token request returns the same, working token.
func TestCreateTokenIsIdempotent(t *testing.T) {
	a, _ := newCluster(t)
	first, err := a.manager.CreateToken(rpc.WithRequest(ctx(t), "one"),
		overlay.TokenRequest{Role: overlay.Worker})
	if err != nil {
		t.Fatal(err)
	}
	again, err := a.manager.CreateToken(rpc.WithRequest(ctx(t), "one"),
		overlay.TokenRequest{Role: overlay.Worker})
	if err != nil || again.Token != first.Token || again.Row.ID != first.Row.ID {
		t.Errorf("the retry returned a different token (%v)", err)
	}
	other, err := a.manager.CreateToken(rpc.WithRequest(ctx(t), "two"),
		overlay.TokenRequest{Role: overlay.Worker})
	if err != nil || other.Token == first.Token {
		t.Errorf("another request gets the same token (%v)", err)
	}
	join(t, a, "n2", again.Token)
}

// A manager that is behind the leader waits for a new token instead of refusing it.
func TestLaggingManagerAcceptsNewToken(t *testing.T) {
	hosts := threeManagers(t)
	l := leader(t, hosts)
	lagging := hosts[slices.IndexFunc(hosts, func(h *host) bool { return h != l })]
	lagging.stopRole()
	lagging.stopRole = nil
	lagging.openManager()

	created, err := l.manager.CreateToken(ctx(t), overlay.TokenRequest{Role: overlay.Worker})
	if err != nil {
		t.Fatal(err)
	}
	token, err := pki.ParseToken(created.Token)
	if err != nil {
		t.Fatal(err)
	}
	present := func(ctx context.Context, secret []byte) error {
		_, err := lagging.manager.Terms(ctx, rpc.TermsRequest{Secret: secret}, netip.MustParseAddr("192.0.2.1"))
		return err
	}

	if err := present(ctx(t), make([]byte, len(token.Secret))); overlay.KindOf(err) != overlay.Denied {
		t.Errorf("a token that the leader lacks: got %v, want a refusal", err)
	}

	impatient, cancel := context.WithTimeout(ctx(t), 2*tokenWait)
	defer cancel()
	if err := present(impatient, token.Secret[:]); overlay.KindOf(err) != overlay.Unavailable {
		t.Errorf("a token that does not arrive: got %v, want an error that allows a retry", err)
	}

	result := make(chan error, 1)
	patient := ctx(t)
	go func() { result <- present(patient, token.Secret[:]) }()
	select {
	case err := <-result:
		result <- err
	case <-time.After(2 * tokenWait): // the lag
	}
	lagging.runManager()
	if err := <-result; err != nil {
		t.Errorf("a token that arrives late: %v", err)
	}

	token.Secret[0]++
	conn, err := rpc.DialJoin(ctx(t), lagging.port.Addr().String(), token)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Terms(ctx(t)); overlay.KindOf(err) != overlay.Denied {
		t.Errorf("a wrong token at a follower's port: got %v, want a refusal", err)
	}
}

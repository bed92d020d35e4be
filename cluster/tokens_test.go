package cluster

import (
	"testing"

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

package rpc

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/heddle-net/heddle/overlay"
)

// grantBackend is a leader whose Grant behaves according to the network's name.
type grantBackend struct {
	*fakeBackend
	free chan struct{}
}

func (grantBackend) Leader() (overlay.NodeID, bool) { return "x", true }

func (g grantBackend) Grant(ctx context.Context, r GrantRequest) (GrantReply, error) {
	switch r.Network {
	case "hangs":
		<-g.free
	case "panics":
		panic("test panic")
	case "missing":
		return GrantReply{}, overlay.Errorf(overlay.NotFound, "no such network")
	}
	return g.fakeBackend.Grant(ctx, r)
}

// No port is open, so requests can only be served in-process.
func TestLeaderServesItselfInProcess(t *testing.T) {
	cred := newCluster(t).node(overlay.Manager)
	self := cred.Identity().Node
	synctest.Test(t, func(t *testing.T) {
		g := grantBackend{newStub(), make(chan struct{})}
		defer close(g.free)
		c := NewClient(self, cred, []Manager{{ID: self}})
		c.SetOwn(NewHandler(HandlerConfig{Credentials: cred, Backend: g}))
		if _, err := c.Grant(t.Context(), GrantRequest{Network: "blue"}); err != nil || g.grants[0] != self {
			t.Fatalf("granted to %v: %v", g.grants, err)
		}
		for network, want := range map[string]overlay.Kind{
			"missing": overlay.NotFound, "hangs": overlay.Unavailable, "panics": overlay.Unavailable,
		} {
			if _, err := c.Grant(t.Context(), GrantRequest{Network: network}); overlay.KindOf(err) != want {
				t.Errorf("%s: %v, want %s", network, err, want)
			}
		}
	})
}

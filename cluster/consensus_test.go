package cluster

import (
	"context"
	"net/netip"
	"testing"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/state"
)

// alone returns a cluster of one node, n1, that applies commands directly without Raft, and its
// fake Observer. It is enough to test one component.
func alone(t *testing.T) (*consensus, *view) {
	t.Helper()
	id, err := pki.NewIdentity()
	if err != nil {
		t.Fatal(err)
	}
	at := netip.MustParseAddrPort("192.0.2.1:5377")
	f, err := Prepare(id, InitConfig{Name: "n1", Control: at, Gossip: at, Params: params}, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	seen, index := &view{}, uint64(0)
	c := &consensus{
		Config: Config{Self: id.Node, Observer: seen, Hello: hello, Now: time.Now, Log: logger()},
		state:  state.New(),
	}
	c.commit = func(_ context.Context, entry []byte) (any, error) {
		index++
		return machine{c.state}.Apply(index, entry)
	}
	if _, err := propose[state.NodeResult](t.Context(), c, "init", f.init); err != nil {
		t.Fatal(err)
	}
	return c, seen
}

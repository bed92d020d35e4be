package cluster

import (
	"context"
	"net/netip"
	"testing"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/state"
)

// newLocalConsensus returns a cluster of one node, n1, that applies commands directly without Raft,
// and its fake Observer. It is enough to test one component.
func newLocalConsensus(t *testing.T) (*consensus, *fakeObserver) {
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
	observer, index := &fakeObserver{}, uint64(0)
	c := &consensus{
		Config: Config{Self: id.Node, Observer: observer, Hello: hello, Now: time.Now, Log: logger()},
		state:  state.New(),
	}
	c.commit = func(_ context.Context, entry []byte) (any, error) {
		index++
		return machine{c.state}.Apply(index, entry)
	}
	if _, err := propose[state.NodeResult](t.Context(), c, "init", f.init); err != nil {
		t.Fatal(err)
	}
	return c, observer
}

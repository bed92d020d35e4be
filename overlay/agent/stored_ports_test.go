package agent

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// Earlier versions stored the ports of Docker's containers without their network's binding address.
func TestStoredPortsGetBindingAddress(t *testing.T) {
	env := newFakeEnv()
	env.def.Options = map[string]string{"binding": "127.0.0.1"}
	a, stop := start(t, env)
	mustAttach(t, a, overlay.AttachRequest{Name: "web", Network: "blue", Publish: []overlay.Publish{{Port: 8080, Target: 80, Proto: "tcp"}}})
	stop()
	env.saved.Endpoints[0].Publish[0].Addr = netip.Addr{}

	a, _ = start(t, env)
	rows, err := a.Endpoints(t.Context())
	if err != nil || len(rows) != 1 || rows[0].Publish[0].Addr != netip.MustParseAddr("127.0.0.1") {
		t.Errorf("got %+v, %v; want a port on the loopback address", rows, err)
	}
}

package agent

import (
	"crypto/ed25519"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/immutable"
)

// If the managers lose this node's lease, it requests its workloads' addresses again. Until it has
// them, it reports the problem and allocates nothing from the old lease.
func TestLostLeaseIsRequestedAgain(t *testing.T) {
	env := newFakeEnv()
	a, _ := start(t, env)
	web := attach(t, a, "web")
	if lines := a.Conflicts(t.Context()); len(lines) > 0 {
		t.Errorf("unexpected conflicts: %q", lines)
	}
	loseLease := func(down bool) {
		env.set(func() {
			f := *env.cluster
			f.Revision += 1 << 32
			f.Catalog = immutable.Of(map[overlay.NetworkID]overlay.Network{blue: env.def})
			env.cluster, env.managersDown = &f, down
			env.lease = overlay.Lease{V: 1, Place: place, Network: blue, Node: self, Key: nodeKey.Public().(ed25519.PublicKey)}
		})
		_ = a.do(t.Context(), func(st *state) { st.applyClusterState() })
	}
	loseLease(true)
	lines := a.Conflicts(t.Context())
	if len(lines) == 0 || !strings.Contains(lines[0].Text, "workload web has address "+web.IPv4.Addr().String()) {
		t.Errorf("conflicts are %q, want one about web's address", lines)
	}
	if _, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "db", Network: "blue"}); overlay.KindOf(err) != overlay.Unavailable {
		t.Errorf("attach with the lost lease: %v", err)
	}
	for end := time.Now().Add(time.Minute); len(a.Conflicts(t.Context())) > 0; time.Sleep(5 * time.Millisecond) {
		if loseLease(false); time.Now().After(end) {
			t.Fatalf("the address was not leased again: %q", a.Conflicts(t.Context()))
		}
	}
}

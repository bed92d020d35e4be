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
func TestManagersHaveLostALease(t *testing.T) {
	w := newWorld()
	a, _ := start(t, w)
	web := attach(t, a, "web")
	if lines := a.Disputes(t.Context()); len(lines) > 0 {
		t.Errorf("there are disputes: %q", lines)
	}
	tell := func(down bool) {
		w.set(func() {
			f := *w.facts
			f.Revision += 1 << 32
			f.Catalog = immutable.Of(map[overlay.NetworkID]overlay.Network{blue: w.def})
			w.facts, w.down = &f, down
			w.lease = overlay.Lease{V: 1, Place: place, Network: blue, Node: self, Key: nodeKey.Public().(ed25519.PublicKey)}
		})
		_ = a.do(t.Context(), func(st *state) { st.applyClusterState() })
	}
	tell(true)
	lines := a.Disputes(t.Context())
	if len(lines) == 0 || !strings.Contains(lines[0], "workload web has address "+web.IPv4.Addr().String()) {
		t.Errorf("disputes are %q", lines)
	}
	if _, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "db", Network: "blue"}); overlay.KindOf(err) != overlay.Unavailable {
		t.Errorf("attach with the lost lease: %v", err)
	}
	for end := time.Now().Add(5 * time.Second); len(a.Disputes(t.Context())) > 0; time.Sleep(5 * time.Millisecond) {
		if tell(false); time.Now().After(end) {
			t.Fatalf("the address was not leased again: %q", a.Disputes(t.Context()))
		}
	}
}

package kernel

import (
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// The load balancer's loop deletes its table at every detach, and closes its socket before the
// notification is read. That must not make the reconciler read the whole kernel state.
func TestBalancerTableIsNotReportedToTheReconciler(t *testing.T) {
	h := newUnderlayHosts(t, 1)[0]
	_, err := h.Read(t.Context(), &datapath.Config{}) // subscribes to notifications
	must(t, err)
	run(t, hostPath(h), "nft", "add table inet heddle-services; add table inet heddle-last")
	tables := map[string]bool{}
	waitFor(t, "the event of the last table", func() bool {
		events, _ := h.TakeNotifications()
		for _, e := range events {
			if e, is := e.(datapath.TableEvent); is {
				tables[e.Table] = true
			}
		}
		return tables["heddle-last"]
	})
	if tables["heddle-services"] {
		t.Error("the balancer's table was reported")
	}
}

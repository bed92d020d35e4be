package kernel

import (
	"os/exec"
	"slices"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
)

// A process that changes heddle's rules is reported by name, and heddle itself is not.
func TestRuleChangeIsAttributed(t *testing.T) {
	n := newNode(t)
	go func() { _ = n.WatchRules(t.Context(), func(datapath.NS, uint32, bool) {}) }()
	n.o.Endpoints = []datapathtest.Endpoint{{N: 1, NS: n.Workload(t, "w1")}}
	must(t, n.loop.Wait(t.Context(), n.loop.Set(n.o.WithEgress()), "n1", "endpoint1"))
	time.Sleep(100 * time.Millisecond) // wait for the last notifications
	if by := n.TakeChangers(); len(by) > 0 {
		t.Errorf("heddle's own changes are attributed to %s", by)
	}
	waitFor(t, "the change to be attributed to nft", func() bool {
		must(t, exec.Command("nsenter", "--net="+hostPath(n.host), "nft", "flush", "ruleset").Run())
		return slices.Contains(n.TakeChangers(), "nft")
	})
}

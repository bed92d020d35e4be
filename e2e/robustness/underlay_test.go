//go:build linux

package robustness

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/robustness/underlay"
	"github.com/heddle-net/heddle/internal/testenv"
)

// fixedUnderlaySeeds run in CI. The first has three managers, both address families and a name that
// moves. In the second, NATed workers lose their only relay.
var fixedUnderlaySeeds = []uint64{13, 40}

func TestUnderlays(t *testing.T) {
	testenv.NeedRoot(t)
	testenv.NeedTools(t, "ip", "nft", "wireguard-go")
	if _, err := cluster.Bin(); err != nil {
		t.Skip(err)
	}
	if *planFile != "" {
		t.Skip("a plan file has no underlay")
	}

	forEachSeed(t, fixedUnderlaySeeds, func(t *testing.T, seed uint64) {
		plan := underlay.Generate(seed)
		t.Logf("%ssteps: %v", plan.Layout, plan.Steps)
		outcome, err := executeUnderlay(t.Context(), plan, progressLog(t))
		if err != nil {
			t.Error(err)
		}
		if outcome.failure == nil {
			return
		}

		t.Errorf("the last step failed:\n%v", outcome.failure)
		reportLogs(t, outcome.logs)
		t.Errorf("to replay, run `make robustness SEED=%d ROBUSTFLAGS='-run TestUnderlays'`:\n%s", seed, outcome.transcript)
	})
}

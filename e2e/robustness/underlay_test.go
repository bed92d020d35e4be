//go:build linux

package robustness

import (
	"errors"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/robustness/underlay"
	"github.com/heddle-net/heddle/internal/testenv"
)

// fixedUnderlaySeeds run in CI. The first has three managers, both address families and a name that
// moves. In the second, NATed workers lose their only relay. In the third, both dual-stack nodes of an
// IPv6 cluster get new IPv4 addresses, one after the other.
var fixedUnderlaySeeds = []uint64{13, 40, 890074971}

func needUnderlayLab(t *testing.T) {
	t.Helper()
	testenv.NeedRoot(t)
	testenv.NeedTools(t, "ip", "nft", "wireguard-go")
	if _, err := cluster.Bin(); err != nil {
		t.Skip(err)
	}
}

func TestUnderlays(t *testing.T) {
	needUnderlayLab(t)
	if *planFile != "" {
		t.Skip("a plan file has no underlay")
	}

	parallelIfFixed(t)
	forEachSeed(t, fixedUnderlaySeeds, func(t *testing.T, seed uint64) {
		parallelIfFixed(t)
		plan := underlay.Generate(seed)
		t.Logf("%ssteps: %v", plan.Layout, plan.Steps)
		outcome, err := executeUnderlay(t.Context(), plan, options{progress: progressLog(t), test: t})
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

// Managers that cannot use each other's advertised addresses become voters before their joins return.
func TestManagersJoinWithoutHairpin(t *testing.T) {
	needUnderlayLab(t)
	t.Parallel()
	plan := underlay.Generate(16835147)
	plan.Steps = nil
	layout := plan.Layout.String()
	if !strings.Contains(layout, "n5: router, 1:1 NAT, hairpin=false") || strings.Count(layout, "manager, behind n5") != 3 {
		t.Fatalf("choose a seed with three managers behind one router without hairpin; this one has\n%s", layout)
	}

	outcome, err := executeUnderlay(t.Context(), plan, options{progress: t.Logf, test: t})
	if err := errors.Join(err, outcome.failure); err != nil {
		t.Fatalf("%v\n%s", err, outcome.transcript)
	}
	if strings.Contains(outcome.transcript, "no response yet") {
		t.Errorf("a join timed out:\n%s", outcome.transcript)
	}
}

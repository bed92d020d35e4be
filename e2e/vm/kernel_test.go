//go:build linux

package vm_test

import (
	"sync"
	"testing"

	"github.com/heddle-net/heddle/e2e/vm"
)

// This test runs the datapath/kernel tests on Debian's kernel, which has features that the local
// one may lack: WireGuard, bridge VLAN filtering and all nftables hooks. It skips tests with
// deadlines that an emulated CPU would miss, tests of userspace WireGuard, and tests that need
// iptables or ethtool, which are not installed. Each VM has one CPU, so two share the work.
func TestTheDataPathOnDebiansKernel(t *testing.T) {
	w := common(t)
	const most, never = "^TestCases$", "TestRepairedAtOnce|TestSettingsAreRepaired|TestTenThousand|TestProcessHangs|TestSlowWireGuardProcessIsNotKilled|TestIptablesRulesThatDrop|TestFastPathWithoutOffloads"
	rest := "."
	if testing.Short() {
		rest = "TestWireGuardPeerWithoutLeaseIsDropped|TestForgedFrames|TestRestart|TestFeatures|TestConflictingObjectsAreReported|TestHostLinkWithSameName|TestSocketsSee|TestSocketsOutlive|TestPassthruParentIsExclusive|TestFastPathOverRestarts"
	}
	var both sync.WaitGroup
	try := func(h *vm.Host, pick, skip string) {
		both.Go(func() {
			if out, err := h.Output(t.Context(), kernelTests, "-test.v", "-test.run", pick, "-test.skip", skip); err != nil {
				t.Errorf("%s: %v\n%s", h.Name(), err, out)
			}
		})
	}
	try(w.one, most, never)
	try(w.two, rest, most+"|"+never)
	both.Wait()
}

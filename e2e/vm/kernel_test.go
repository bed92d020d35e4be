//go:build linux

package vm_test

import (
	"sync"
	"testing"

	"github.com/heddle-net/heddle/e2e/vm"
)

// Debian's kernel has what the one of this machine may lack: WireGuard, VLAN filtering of
// bridges, each of nftables' hooks. What is tested of the data path here is tested there, all
// but what must be done in a time, which an emulated processor takes longer for, the processes that
// stand in for the kernel's WireGuard, and iptables and ethtool, which are not installed there. A host has one processor, so
// that two share the work.
func TestTheDataPathOnDebiansKernel(t *testing.T) {
	w := common(t)
	const most, never = "^TestCases$", "TestRepairedAtOnce|TestSettingsAreRepaired|TestTenThousand|TestSealedStaysSealed/in_time|TestProcessHangs|TestASlowProcess|TestIptablesRulesThatDrop|TestFastPathWithoutOffloads"
	rest := "."
	if testing.Short() {
		rest = "TestSealedForged|TestForgedFrames|TestRestart|TestFeatures|TestWhatStandsInTheWay|TestTheHostHasALink|TestSocketsSee|TestSocketsOutlive|TestALinkIsHadAlone|TestFastPathOverRestarts"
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

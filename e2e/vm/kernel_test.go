//go:build linux

package vm_test

import (
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/heddle-net/heddle/e2e/vm"
)

// The following are the names of tests in datapath/kernel.
var (
	// conformanceTests take about as long as kernelSpecificTests together.
	conformanceTests = []string{"TestCases"}
	// kernelSpecificTests depend most on the kernel's version and features.
	kernelSpecificTests = []string{
		"TestConflictingObjectsAreReported", "TestFastPathOverRestarts", "TestFeatures", "TestForgedFrames",
		"TestHostLinkWithSameName", "TestPassthruParentIsExclusive", "TestRestart", "TestSocketsOutliveTheDaemon",
		"TestSocketsSeeVIPs", "TestWireGuardPeerWithoutLeaseIsDropped",
		"TestForgeriesOnLimitedPort", "TestPolicyMatchesReference", "TestRelayedAndDirectPaths",
		"TestCrossedHandshakeIsRestarted", "TestSocketRefusalsAreCounted", "TestAttemptsAreSampled", "TestTCPCountersAndSockets",
	}
	// unsupportedTests have deadlines that an emulated CPU would miss, test userspace WireGuard, or
	// need iptables or ethtool, which are not installed. They are matched as prefixes.
	unsupportedTests = []string{
		"TestFastPathWithoutOffloads", "TestShortcutsWithoutOffloads", "TestIptablesRulesThatDrop", "TestProcessHangs", "TestRepairedAtOnce",
		"TestSettingsAreRepaired", "TestSlowWireGuardProcessIsNotKilled", "TestTenThousand",
		"TestPolicyAtScale", "TestPolicyIsReconciled", "TestPolicyWithFull", "TestRescueWithoutOffloads",
	}
)

// progressLines matches the lines of `go test -v` that say nothing about a failure.
var progressLines = regexp.MustCompile(`(?m)^\s*(=== |--- PASS).*\n`)

// This test runs the datapath/kernel tests on Debian's kernel, which has features that the local
// one may lack: WireGuard, bridge VLAN filtering and all nftables hooks. Each VM has one CPU, so
// two share the work.
//
//heddle:tier release
func TestDatapathOnDebianKernel(t *testing.T) {
	env := sharedCluster(t)
	rest := []string{"-test.run", exactly(kernelSpecificTests)}
	if !testing.Short() {
		rest = []string{"-test.skip", exactly(conformanceTests) + "|" + strings.Join(unsupportedTests, "|")}
	}
	var both sync.WaitGroup
	both.Go(func() { runKernelTests(t, env.hostA, conformanceTests, "-test.run", exactly(conformanceTests)) })
	both.Go(func() { runKernelTests(t, env.hostB, kernelSpecificTests, rest...) })
	both.Wait()
}

// These are the tests of WireGuard and ipvlan, which the local kernel may lack.
func TestDatapathWithKernelModules(t *testing.T) {
	tests := []string{
		"TestWireGuardPeerWithoutLeaseIsDropped", "TestRelayedAndDirectPaths", "TestCrossedHandshakeIsRestarted",
		"TestCases/encrypted", "TestCases/shared_MACs",
	}
	runKernelTests(t, sharedCluster(t).hostB, tests, "-test.run", strings.Join(tests, "|"))
}

// Only a kernel with both WireGuard and tcx runs the fast path of encrypted networks as users do.
//
//heddle:tier kernels
func TestEncryptedDatapathOnRecentKernel(t *testing.T) {
	tests := []string{
		"TestEncryptedFastPathCarriesTraffic", "TestEncryptedFastPathMatchesKernelEncapsulation",
		"TestEncryptedFastPathWithoutDaemon", "TestEncryptedFastPathIsObserved", "TestEncryptedFastPathEnforcesPolicy",
		"TestEncryptedFastPathReleasesBulkTCP", "TestEncryptedFastPathToTheRouter",
		"TestKeyRotation", "TestNoCleartextDuringRepair", "TestRelayedAndDirectPaths", "TestTunnelOffloads",
		"TestWireGuardPeerWithoutLeaseIsDropped",
	}
	env := ownHosts(t, vm.Config{
		Hosts: 1, Kernel: vm.Linux612, Bare: true, Files: addKernelTests,
		// With a thread for each CPU, QEMU before 8.1 can run a stale breakpoint while Linux patches its own code.
		QemuOptions: []string{"-smp", "2", "-accel", "tcg,thread=single"},
	})
	runKernelTests(t, env.Hosts()[0], tests, "-test.run", exactly(tests))
}

// Shortcuts depend on how conntrack treats segments outside its window, which differs between kernels.
//
//heddle:tier kernels
func TestShortcutsOnOtherKernels(t *testing.T) {
	tests := []string{
		"TestShortcutsCarryTraffic", "TestShortcutsAreCountedOnce", "TestShortcutsKeepFragmentsAndErrors",
		"TestConntrackSeesShortcutsEnd", "TestShortcutsWithoutDaemon", "TestPortReuseAfterShortcutAvoidsDrainingBackend",
		"TestShortcutOutlivesInexactReset", "TestVanishedClientsOfShortcutsExpire", "TestStraySegmentsExpireBesideShortcuts",
		"TestDoubtedResetBesideShortcutsExpires", "TestUDPGetsShortcutsAsStream",
	}
	for name, kernel := range map[string]vm.Kernel{"6.1": "", "6.12": vm.Linux612} {
		t.Run(name, func(t *testing.T) {
			env := ownHosts(t, vm.Config{Hosts: 1, Kernel: kernel, Bare: true, Files: addKernelTests})
			runKernelTests(t, env.Hosts()[0], tests, "-test.run", exactly(tests))
		})
	}
}

// These kernels lack the flag for merged packets. Only 6.12 has the second stage, and 5.10 has no fast path.
//
//heddle:tier kernels
func TestMergedPacketsOnOtherKernels(t *testing.T) {
	everywhere := []string{
		"TestMergedPacketsReachSockets", "TestMergedPacketsAreNotRouted", "TestMergedPacketsAvoidVMs",
		"TestMergedPacketsOfShapedWorkloads",
	}
	withSecondStage := append([]string{
		"TestMergedPacketsOfUnnotedConnections", "TestMergedPacketsWithTheFlag", "TestMergedPacketsFromGRO",
		"TestMergedPacketsWithDirectServerReturn",
	}, everywhere...)
	for name, c := range map[string]struct {
		kernel vm.Kernel
		tests  []string
	}{"5.10": {vm.Linux510, everywhere}, "6.1": {"", everywhere}, "6.12": {vm.Linux612, withSecondStage}} {
		t.Run(name, func(t *testing.T) {
			env := ownHosts(t, vm.Config{Hosts: 1, Kernel: c.kernel, Bare: true, Files: addKernelTests})
			runKernelTests(t, env.Hosts()[0], c.tests, "-test.run", exactly(c.tests))
		})
	}
}

// Kernels differ in how they look up and identify a conntrack entry.
//
//heddle:tier kernels
func TestDeletionOnOtherKernels(t *testing.T) {
	tests := []string{"TestDeletionSparesReusedPort", "TestDeletionFindsEveryEntry"}
	for name, kernel := range map[string]vm.Kernel{"5.10": vm.Linux510, "6.1": "", "6.12": vm.Linux612} {
		t.Run(name, func(t *testing.T) {
			env := ownHosts(t, vm.Config{Hosts: 1, Kernel: kernel, Bare: true, Files: addKernelTests})
			runKernelTests(t, env.Hosts()[0], tests, "-test.run", exactly(tests))
		})
	}
}

// Moved attempts and resets depend on conntrack's and TCP's treatment of unexpected segments.
//
//heddle:tier kernels
func TestDeadBackendsOnOtherKernels(t *testing.T) {
	tests := []string{
		"TestRescuedConnectionFollowsItsNewBackend", "TestRescueIgnoresLateAnswer", "TestRescueRulesAreRemoved",
		"TestWatchFollowsConnections", "TestResetGoneAsksTheNextOwner", "TestSeverResetsBothEnds",
	}
	for name, kernel := range map[string]vm.Kernel{"6.1": "", "6.12": vm.Linux612} {
		t.Run(name, func(t *testing.T) {
			env := ownHosts(t, vm.Config{Hosts: 1, Kernel: kernel, Bare: true, Files: addKernelTests})
			runKernelTests(t, env.Hosts()[0], tests, "-test.run", exactly(tests))
		})
	}
}

// A policy keeps the direction of flows in sets that the bridge's hooks fill.
//
//heddle:tier kernels
func TestPolicyFlowsOnOtherKernels(t *testing.T) {
	tests := []string{
		"TestPolicyKeepsTheDirectionOfFlows", "TestPolicyKeepsTheDirectionOfConnections", "TestPolicySparesGuestsThatConnectFromListeners",
	}
	for name, kernel := range map[string]vm.Kernel{"5.10": vm.Linux510, "6.1": "", "6.12": vm.Linux612} {
		t.Run(name, func(t *testing.T) {
			env := ownHosts(t, vm.Config{Hosts: 1, Kernel: kernel, Bare: true, Files: addKernelTests})
			runKernelTests(t, env.Hosts()[0], tests, "-test.run", exactly(tests))
		})
	}
}

// runKernelTests runs the datapath/kernel tests on a host, and checks that the required ones pass.
func runKernelTests(t *testing.T, h *vm.Host, required []string, flags ...string) {
	out, err := h.Output(t.Context(), append([]string{kernelTests, "-test.v", "-policy-rounds=2"}, flags...)...)
	if err != nil {
		t.Errorf("%v\n%s", err, progressLines.ReplaceAllString(out, ""))
		return
	}
	for _, name := range required {
		if !strings.Contains(out, "--- PASS: "+name+" ") {
			t.Errorf("%s: %s did not run; was it renamed or skipped?", h.Name(), name)
		}
	}
}

func exactly(names []string) string { return "^(" + strings.Join(names, "|") + ")$" }

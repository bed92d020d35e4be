//go:build linux

package harness

import (
	"context"
	"errors"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/oracle"
	"github.com/heddle-net/heddle/e2e/probe"
)

// finalChecks holds the state of the checks that run at the end of every test.
type finalChecks struct {
	mu       sync.Mutex
	checked  map[*testing.T]bool
	Before   map[*lab.Host]map[string]int // each host's inventory before it joined a cluster
	modified map[*lab.Host]bool           // hosts that the test has modified directly
}

func newFinalChecks() *finalChecks {
	return &finalChecks{checked: map[*testing.T]bool{}, Before: map[*lab.Host]map[string]int{}, modified: map[*lab.Host]bool{}}
}

// RunFinalChecks compares each host's kernel state with what heddle reports, and checks that no
// frames leak between networks. It runs once at the end of each test, before the test's workloads
// are detached.
func (env Env) RunFinalChecks() {
	env.T.Helper()
	env.mu.Lock()
	done := env.checked[env.T]
	env.checked[env.T] = true
	env.mu.Unlock()
	if done || env.T.Failed() {
		return
	}
	ctx := context.Background() // the test's context is already cancelled
	err := Eventually(ctx, SlowTimeout, func(ctx context.Context) error { return LinesError(oracle.CheckKernelState(ctx, env.Cluster)) })
	if err != nil {
		env.T.Errorf("kernel state differs from the reported state: %v", err)
	}
	if err := LinesError(oracle.CheckIsolation(ctx, env.Cluster)); err != nil {
		env.T.Errorf("networks are not isolated: %v", err)
	}
}

// LinesError turns an oracle's findings into an error.
func LinesError(list []string, err error) error {
	if err == nil && len(list) > 0 {
		slices.Sort(list)
		err = errors.New(strings.Join(list, "\n"))
	}
	return err
}

// recordInventory saves each host's inventory before it joins a cluster.
func (env Env) recordInventory() {
	env.T.Helper()
	var all sync.WaitGroup
	for _, h := range env.Hosts() {
		all.Go(func() {
			have := env.Inventory(h)
			env.mu.Lock()
			defer env.mu.Unlock()
			env.Before[h] = have
		})
	}
	all.Wait()
}

// notInCluster matches the error of a host that is not a member, in the current and released wording.
var notInCluster = regexp.MustCompile("not in a cluster|in no cluster")

// leaveAll removes all hosts from their clusters and checks that only what the test itself created
// remains. It does nothing if a daemon is not running.
func (env Env) leaveAll() {
	env.T.Helper()
	stopped := func(h *lab.Host) bool { return h.Daemon() == nil }
	if env.T.Failed() || slices.ContainsFunc(env.Hosts(), stopped) {
		return
	}
	leave := func(h *lab.Host) {
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		defer cancel()
		_, err := env.Do(ctx, h, "leave", "--force")
		if e, refused := errors.AsType[*lab.ExitError](err); err != nil && !(refused && notInCluster.MatchString(e.Stderr)) {
			env.T.Error(err)
		}
	}
	var all sync.WaitGroup
	for _, h := range env.Hosts()[len(env.Managers()):] {
		all.Go(func() { leave(h) })
	}
	all.Wait()
	for _, h := range slices.Backward(env.Managers()) {
		leave(h)
	}
	for _, h := range env.Hosts() {
		all.Go(func() { env.checkNoLeftovers(h) })
	}
	all.Wait()
}

// checkNoLeftovers fails the test unless a host returns to its state from before it joined a
// cluster.
func (env Env) checkNoLeftovers(h *lab.Host) {
	env.T.Helper()
	err := Eventually(context.Background(), SlowTimeout, func(ctx context.Context) error {
		have, err := oracle.Inventory(ctx, h)
		if err != nil {
			return err
		}
		left := oracle.Leftovers(env.Before[h], have)
		return LinesError(slices.DeleteFunc(left, func(line string) bool { return env.modified[h] && !oracle.OwnedByHeddle(line) }), nil)
	})
	if err != nil {
		env.T.Errorf("%s has leftovers after leaving its cluster: %v", h.Name(), err)
	}
}

// MarkModified records that the test modifies a host directly, so that only heddle's own objects
// count as leftovers there.
func (env Env) MarkModified(h *lab.Host) {
	env.mu.Lock()
	defer env.mu.Unlock()
	env.modified[h] = true
}

// SetMTU calls Lab.SetMTU and marks the host as modified.
func (env Env) SetMTU(h *lab.Host, mtu int) error {
	env.MarkModified(h)
	return env.Lab.SetMTU(h, mtu)
}

// SetAddr calls Lab.SetAddr and marks the host as modified.
func (env Env) SetAddr(h *lab.Host, a netip.Addr) error {
	env.MarkModified(h)
	return env.Lab.SetAddr(h, a)
}

// StartCapture captures packets on the hosts' underlay. The returned function stops the capture and
// reports how many frames it saw, and how many contained text.
func (env Env) StartCapture(text string, hosts ...*lab.Host) func() probe.CaptureResult {
	env.T.Helper()
	u, err := oracle.StartCapture(env.T.Context(), text, hosts...)
	if err != nil {
		env.T.Fatal(err)
	}
	return func() probe.CaptureResult {
		env.T.Helper()
		c, err := u.Stop(env.T.Context())
		if err != nil {
			env.T.Fatal(err)
		}
		return c
	}
}

// Inventory returns the kernel objects, files and settings of a host.
func (env Env) Inventory(h *lab.Host) map[string]int {
	env.T.Helper()
	have, err := oracle.Inventory(context.Background(), h)
	if err != nil {
		env.T.Error(err)
	}
	return have
}

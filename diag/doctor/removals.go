//go:build linux

package doctor

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/reconcile"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/terms"
)

// Removals describes a loop in which another process keeps removing kernel objects that heddle
// restores.
type Removals struct {
	Kinds     []string // object kinds
	Processes []hostinfo.InterferingProcess
}

const (
	// This many repairs within this period indicate an ongoing conflict.
	repeatThreshold = 3
	repeatWindow    = time.Minute

	watchTimeout = 3 * time.Second // how long to watch for the process
)

// isOngoing reports whether repairs are ongoing: there were several, and the next is not overdue.
func isOngoing(repairs []time.Time, now time.Time) bool {
	repairs = slices.DeleteFunc(slices.Clone(repairs), func(at time.Time) bool {
		return now.Sub(at) > repeatWindow
	})
	n := len(repairs)
	if n < repeatThreshold {
		return false
	}

	interval := repairs[n-1].Sub(repairs[0]) / time.Duration(n-1)
	return now.Sub(repairs[n-1]) < 2*interval+time.Second
}

// removals identifies the processes that keep removing heddle's objects. It returns nil if there is
// no ongoing conflict.
func (kr kernelReader) removals(ctx context.Context, loop *reconcile.Loop) *Removals {
	before := loop.Status()
	if !isOngoing(before.Repairs, time.Now()) {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, watchTimeout)
	defer cancel()
	processes, _ := kr.kernel.InterferingProcesses(ctx, kr.namespaces())

	after := loop.Status()
	if !isOngoing(after.Repairs, time.Now()) {
		return nil // it stopped while we were watching
	}

	// List what was repaired during the watch or, failing that, ever.
	r := &Removals{Processes: processes}
	nothingNew := maps.Equal(after.Drift, before.Drift)
	for _, kind := range slices.Sorted(maps.Keys(after.Drift)) {
		if nothingNew || after.Drift[kind] > before.Drift[kind] {
			r.Kinds = append(r.Kinds, kind)
		}
	}
	return r
}

// namespaces returns the host's namespace and those that have one of heddle's links.
func (kr kernelReader) namespaces() []datapath.NS {
	all := []datapath.NS{{}}
	for _, l := range kr.desired.Links {
		for _, ns := range []datapath.NS{l.NS, l.Peer.NS} {
			if !slices.Contains(all, ns) {
				all = append(all, ns)
			}
		}
	}
	return all
}

// removals reports processes that keep removing heddle's kernel objects.
func removals(k Kernel) (out findings) {
	const name = "other programs"
	if k.Removals == nil {
		return nil
	}

	var names []string
	for _, kind := range k.Removals.Kinds {
		names = append(names, terms.KernelObject.Text(kind))
	}
	kinds := overlay.Several(names)

	for _, process := range k.Removals.Processes {
		fix := fmt.Sprintf("kill %d", process.PID)
		if process.Unit != "" {
			fix = "systemctl stop " + shell.Quote(process.Unit)
		}
		out.add(name, overlay.Problem, fix,
			"`%s` (process %d) keeps removing heddle's kernel objects (%s): they are missing until heddle restores them",
			strings.ReplaceAll(process.Command, "`", "'"), process.PID, kinds)
	}

	if len(out) == 0 {
		out.add(name, overlay.Problem, "heddle doctor   # again, until it identifies the process",
			"an unidentified process keeps removing heddle's kernel objects (%s)", kinds)
	}
	return out
}

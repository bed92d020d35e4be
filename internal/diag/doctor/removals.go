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
	"github.com/heddle-net/heddle/overlay"
)

// Removals describes a loop in which another process keeps removing kernel objects that heddle
// restores.
type Removals struct {
	Kinds []string // object kinds
	By    []hostinfo.InterferingProcess
}

const (
	// This many repairs within this period indicate an ongoing conflict.
	repeatThreshold = 3
	repeatWindow    = time.Minute

	watchTimeout = 3 * time.Second // how long to watch for the process
)

// repeated reports whether repairs are ongoing: there were several, and the next is not overdue.
func repeated(repairs []time.Time, now time.Time) bool {
	repairs = slices.DeleteFunc(slices.Clone(repairs), func(at time.Time) bool {
		return now.Sub(at) > repeatWindow
	})
	n := len(repairs)
	if n < repeatThreshold {
		return false
	}
	every := repairs[n-1].Sub(repairs[0]) / time.Duration(n-1)
	return now.Sub(repairs[n-1]) < 2*every+time.Second
}

// removals identifies the processes that keep removing heddle's objects. It returns nil if there is
// no ongoing conflict.
func (x kernelReader) removals(ctx context.Context, loop *reconcile.Loop) *Removals {
	before := loop.Status()
	if !repeated(before.Repairs, time.Now()) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, watchTimeout)
	defer cancel()
	spaces := []datapath.NS{{}}
	for _, l := range x.want.Links {
		for _, ns := range []datapath.NS{l.NS, l.Peer.NS} {
			if !slices.Contains(spaces, ns) {
				spaces = append(spaces, ns)
			}
		}
	}
	by, _ := x.kernel.InterferingProcesses(ctx, spaces)
	after := loop.Status()
	if !repeated(after.Repairs, time.Now()) {
		return nil // it stopped while we were watching
	}
	r := &Removals{By: by}
	for _, kind := range slices.Sorted(maps.Keys(after.Drift)) {
		if after.Drift[kind] > before.Drift[kind] || maps.Equal(after.Drift, before.Drift) {
			r.Kinds = append(r.Kinds, kind)
		}
	}
	return r
}

// removals reports processes that keep removing heddle's kernel objects.
func removals(k Kernel) (out findings) {
	if k.Removals == nil {
		return nil
	}
	const name = "other programs"
	what := overlay.Several(k.Removals.Kinds)
	for _, c := range k.Removals.By {
		fix := fmt.Sprintf("kill %d", c.PID)
		if c.Unit != "" {
			fix = "systemctl stop " + c.Unit
		}
		out.add(name, overlay.Problem, fix, "`%s` (process %d) keeps removing heddle's kernel objects (%s): they are missing until heddle restores them",
			strings.ReplaceAll(c.Command, "`", "'"), c.PID, what)
	}
	if len(out) == 0 {
		out.add(name, overlay.Problem, "heddle doctor   # again, until it identifies the process",
			"an unidentified process keeps removing heddle's kernel objects (%s)", what)
	}
	return out
}

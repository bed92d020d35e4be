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

// Removals are those of heddle's objects that go on: what others take away is put back at once, and
// they take it away again.
type Removals struct {
	Kinds []string // of objects
	By    []hostinfo.Changer
}

const (
	// so many repairs within so much time are by something that goes on
	repeatedTimes  = 3
	repeatedWithin = time.Minute

	catchTime = 3 * time.Second // to see who it is
)

// repeated says whether repairs go on: several came, and the next one is not overdue.
func repeated(repairs []time.Time, now time.Time) bool {
	repairs = slices.DeleteFunc(slices.Clone(repairs), func(at time.Time) bool {
		return now.Sub(at) > repeatedWithin
	})
	n := len(repairs)
	if n < repeatedTimes {
		return false
	}
	every := repairs[n-1].Sub(repairs[0]) / time.Duration(n-1)
	return now.Sub(repairs[n-1]) < 2*every+time.Second
}

// removals finds out who removes what, where that goes on, or returns nil.
func (x kernelReader) removals(ctx context.Context, loop *reconcile.Loop) *Removals {
	before := loop.Status()
	if !repeated(before.Repairs, time.Now()) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, catchTime)
	defer cancel()
	spaces := []datapath.NS{{}}
	for _, l := range x.want.Links {
		for _, ns := range []datapath.NS{l.NS, l.Peer.NS} {
			if !slices.Contains(spaces, ns) {
				spaces = append(spaces, ns)
			}
		}
	}
	by, _ := x.kernel.Changers(ctx, spaces)
	after := loop.Status()
	if !repeated(after.Repairs, time.Now()) {
		return nil // it has ended meanwhile
	}
	r := &Removals{By: by}
	for _, kind := range slices.Sorted(maps.Keys(after.Drift)) {
		if after.Drift[kind] > before.Drift[kind] || maps.Equal(after.Drift, before.Drift) {
			r.Kinds = append(r.Kinds, kind)
		}
	}
	return r
}

// removals names the programs that work against heddle.
func removals(k Kernel) (out findings) {
	if k.Removals == nil {
		return nil
	}
	const name = "other programs"
	what := overlay.Several(k.Removals.Kinds)
	for _, c := range k.Removals.By {
		mend := fmt.Sprintf("kill %d", c.PID)
		if c.Unit != "" {
			mend = "systemctl stop " + c.Unit
		}
		out.add(name, overlay.Problem, mend, "`%s` (process %d) removes what heddle has in the kernel again and again (%s): it is put back each time, and missing in between",
			strings.ReplaceAll(c.Command, "`", "'"), c.PID, what)
	}
	if len(out) == 0 {
		out.add(name, overlay.Problem, "heddle doctor   # again, until it catches the program",
			"something removes what heddle has in the kernel again and again (%s), and was not seen doing it", what)
	}
	return out
}

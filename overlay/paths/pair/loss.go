package pair

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// docs/dev/decisions/0117-own-trouble-is-no-evidence.md explains these numbers.
const (
	wantedReferences = 3
	referenceFor     = 2 * time.Second // how long a path is probed after it was last needed as a reference

	// A path becomes lossy if it loses this much more than a reference, with this contrast.
	lossyFactor     = 2
	lossyContrast   = 6
	contrastPerPath = 5 // times the logarithm of the number of paths that lose probes

	// Beside a lossy path, a path needs no score if it loses this share, and this much more than a reference.
	alikeRate   = 0.1
	alikeFactor = 4

	// A path stays lossy while it loses this much more, or has lost too few probes to tell.
	stillLossyFactor  = 1.5
	minComparedLosses = lossyScore / lossPenalty
)

// LossComparison is the result of CompareLoss.
type LossComparison struct {
	MissingReferences int  // how many more paths should be probed
	Shared            bool // all paths lose probes alike, which points to this node's own link
}

// CompareLoss decides which of the paths over one transport are lossy. Loss that all of them share is no
// reason to prefer any, so a path must lose clearly more than one of the best, the references.
func CompareLoss(now time.Time, paths []*Evidence) (result LossComparison) {
	paths = slices.DeleteFunc(slices.Clone(paths), func(e *Evidence) bool { return !e.isComparable() })
	var suspects, lossy []*Evidence
	for _, e := range paths {
		if e.state == overlay.DataPathLossy {
			lossy = append(lossy, e)
		} else if e.score > 0 && e.matters(now) {
			suspects = append(suspects, e)
		}
	}
	if len(suspects)+len(lossy) == 0 {
		return result
	}

	refs := bestOf(paths)
	for _, e := range refs {
		e.UseAsReference(now)
		if len(suspects) > 0 {
			e.hurriedUntil = now.Add(echoInUse)
		}
	}

	// The more paths lose probes, the likelier it is that two of them differ by chance.
	contrast := lossyContrast + contrastPerPath*math.Log(float64(countLosing(paths)))
	for _, e := range suspects {
		if refs.condemn(e, contrast, lossy) {
			e.state, e.since, e.losing, e.score = overlay.DataPathLossy, now, true, maxLossScore
		}
		if e.score > lossPenalty {
			result.MissingReferences = wantedReferences - len(refs)
		}
	}
	for _, e := range lossy {
		if refs.acquit(e) {
			e.state, e.since, e.lossBegan = overlay.DataPathWorking, now, e.since
		}
	}

	differs := func(e *Evidence) bool { return !e.losing || e.state == overlay.DataPathLossy }
	result.Shared = !slices.ContainsFunc(paths, differs)
	return result
}

// UseAsReference has the path probed for a while, so that others can be compared with it.
func (e *Evidence) UseAsReference(now time.Time) { e.referenceUntil = now.Add(referenceFor) }

func (e *Evidence) isComparable() bool {
	return e.state != overlay.DataPathSilent && e.unsentSince.IsZero()
}

func countLosing(paths []*Evidence) (n int) {
	for _, e := range paths {
		if e.score > 0 || e.history.all().lost > maxCountedLosses {
			n++
		}
	}
	return n
}

// references are the paths with the least loss.
type references []*Evidence

// bestOf returns the references. Among equals, the current ones stay.
func bestOf(paths []*Evidence) (best references) {
	byLoss := func(a, b *Evidence) int {
		return cmp.Or(cmp.Compare(a.history.all().rate(), b.history.all().rate()), b.referenceUntil.Compare(a.referenceUntil))
	}
	for _, e := range paths {
		best = append(best, e)
		slices.SortStableFunc(best, byLoss)
		best = best[:min(len(best), wantedReferences)]
	}
	return best
}

// condemn reports whether a working path becomes lossy.
func (refs references) condemn(e *Evidence, contrast float64, lossy []*Evidence) bool {
	if e.losing && refs.outdo(e, e.lossBegan, lossyFactor, contrast) {
		return true
	}

	// Paths behind one bad link go together, or else the last would get all connections meanwhile.
	return slices.ContainsFunc(lossy, func(other *Evidence) bool {
		began := other.lossBegan
		isAlike := e.history.since(began).rate() >= max(alikeRate, other.history.since(began).rate()/lossyFactor)
		return isAlike && refs.outdo(e, began, alikeFactor, lossyContrast)
	})
}

// acquit reports whether a path has done no worse than the others since it became lossy.
func (refs references) acquit(e *Evidence) bool {
	return e.history.since(e.since).lost >= minComparedLosses && !refs.outdo(e, e.since, stillLossyFactor, 0)
}

// outdo reports whether a reference has done clearly better than e since a time, or e is the only path.
func (refs references) outdo(e *Evidence, since time.Time, factor, contrast float64) bool {
	own := e.history.since(since)
	return len(refs) == 1 || slices.ContainsFunc(refs, func(ref *Evidence) bool {
		other := ref.history.since(since)
		other.lost = max(other.lost, other.sent*ref.history.all().rate()) // a lucky spell does not count
		return own.rate() >= factor*other.rate() && own.contrast(other) >= contrast
	})
}

package flows

import (
	"maps"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// LiveFor is how long a flow counts as live after its last packet.
const LiveFor = 2 * time.Minute

// Cut returns the live flows that p would deny if it were enforced, sorted by their ends. Those are
// established connections, and traffic that passed within LiveFor before now.
func Cut(p *overlay.NetworkPolicy, all []Flow, now time.Time) []Flow {
	cut := map[Key]Flow{}
	for _, f := range all {
		isLive := f.Verdict == Established || (f.Verdict != Denied && now.Sub(f.Last) <= LiveFor)
		if !isLive || f.IsAllowedBy(p) {
			continue
		}

		// List a flow once, whatever its verdicts, and prefer the established connection.
		key := f.Key()
		key.verdict = ""
		if cut[key].Verdict != Established {
			cut[key] = f
		}
	}
	return slices.SortedFunc(maps.Values(cut), compareEnds)
}

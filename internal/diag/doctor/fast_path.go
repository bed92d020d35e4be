//go:build linux

package doctor

import (
	"maps"
	"slices"

	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/overlay"
)

// fastPath says which path frames take, and why. None is lost on any, so that the worst is a
// warning.
func fastPath(s *fastpath.Status) (out findings) {
	const name = "fast path"
	if s == nil {
		return nil
	}
	faults := map[string]bool{}
	for _, p := range s.Networks {
		if p.IsFault() {
			faults[p.Reason.Error()] = true
		}
	}
	for _, why := range slices.Sorted(maps.Keys(faults)) {
		found, mend := cut(why)
		out.add(name, overlay.Warning, mend, "frames take the bridge, which is slower: %s", found)
	}
	if s.LeftOut > 0 {
		out.add(name, overlay.Warning, "",
			"its maps are full: frames for %d entries take the bridge, which is slower", s.LeftOut)
	}
	return out.orGood(name, "%s", s.Host)
}

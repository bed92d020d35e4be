//go:build linux

package doctor

import (
	"maps"
	"slices"

	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/overlay"
)

// fastPath reports which forwarding path is in use, and why. Every path delivers all packets, so
// the worst verdict is a warning.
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
		found, fix := cut(why)
		out.add(name, overlay.Warning, fix, "packets go through the bridge, which is slower: %s", found)
	}
	if s.LeftOut > 0 {
		out.add(name, overlay.Warning, "",
			"the eBPF maps are full: packets for %d entries go through the bridge, which is slower", s.LeftOut)
	}
	return out.orGood(name, "%s", s.Host)
}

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
func fastPath(status *fastpath.Status) (out findings) {
	const name = "fast path"
	if status == nil {
		return nil
	}

	faults := map[string]bool{} // networks often share a reason
	for _, path := range status.Networks {
		if path.IsFault() {
			faults[path.Reason.Error()] = true
		}
	}
	for _, reason := range slices.Sorted(maps.Keys(faults)) {
		found, fix := splitFix(reason)
		out.add(name, overlay.Warning, fix, "packets go through the bridge, which is slower: %s", found)
	}

	if status.LeftOut > 0 {
		out.add(name, overlay.Warning, "",
			"the eBPF maps are full: packets for %d entries go through the bridge, which is slower", status.LeftOut)
	}
	return out.orGood(name, "%s", status.Host)
}

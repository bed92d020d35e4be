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

// bpfMaps warns before the fast path or socket-level load balancing runs out of room.
func bpfMaps(k Kernel) (out findings) {
	const warningPercent = 80
	for _, m := range k.Maps {
		if m.Entries*100 >= m.Limit*warningPercent {
			out.add("eBPF maps", overlay.Warning, "",
				"%s needs %d entries, and the limit is %d: above it, traffic takes a slower path; put fewer workloads, networks or service ports on this node",
				m.Name, m.Entries, m.Limit)
		}
	}
	return out
}

//go:build linux

package doctor

import (
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
)

// parents returns the state of each parent interface, whether it is used directly or through a
// VLAN.
func (kr kernelReader) parents() map[string]string {
	states, err := kr.kernel.LinkStates()
	if err != nil {
		return nil
	}

	parents := map[string]string{}
	for _, l := range kr.desired.Links {
		if parent := l.Child.Parent; parent.Name != "" && parent.NS == (datapath.NS{}) {
			parents[parent.Name] = states[parent.Name]
		}
	}
	for _, l := range kr.desired.Links {
		if l.Kind == datapath.VLAN { // heddle's own, whose parent is listed instead
			delete(parents, l.Name)
		}
	}
	return parents
}

// parents checks the parent interfaces. Nothing else in heddle reports that one has stopped passing
// traffic.
func parents(k Kernel) (out findings) {
	if len(k.Parents) == 0 {
		return nil
	}
	const name = "segments"

	names := slices.Sorted(maps.Keys(k.Parents))
	for _, link := range names {
		switch k.Parents[link] {
		case "":
			if len(k.Errors) > 0 { // kernelState already reports it
				continue
			}
			out.add(name, overlay.Warning, "heddle network update NETWORK --parent INTERFACE",
				"parent interface %s does not exist: if it was renamed, attached workloads keep working, but no new ones can be attached", link)
		case "down":
			out.add(name, overlay.Problem, "ip link set "+shell.Quote(link)+" up",
				"parent interface %s is down", link)
		case "no carrier":
			out.add(name, overlay.Problem, "",
				"parent interface %s has no carrier: check its cable and switch port", link)
		}
	}

	return out.orGood(name, "all parent interfaces are up: %s", strings.Join(names, ", "))
}

//go:build linux

package doctor

import (
	"fmt"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// ambiguousNames reports the names that mean different workloads in a container's networks.
func ambiguousNames(r Readings) (out findings) {
	for c, containers := range r.NameConflicts {
		source := c.Winner
		remedy := fmt.Sprintf("use %[1]s.%[2]s or %[1]s.%[3]s", c.Name, c.Winner, c.Loser)
		if c.Merged {
			source = "both"
			remedy = fmt.Sprintf("use %s.%s for heddle's", c.Name, c.Winner)
		}
		out.add("container names", overlay.Warning, "",
			"the name %s means different workloads in networks %s and %s, and is answered from %s for %s; %s, or give one of them another name or alias",
			c.Name, c.Winner, c.Loser, source, overlay.Several(slices.Sorted(slices.Values(containers))), remedy)
	}

	slices.SortFunc(out, func(a, b overlay.Finding) int { return strings.Compare(a.Found, b.Found) })
	return out
}

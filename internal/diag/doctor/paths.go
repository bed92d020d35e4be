//go:build linux

package doctor

import (
	"fmt"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// highLoss is the probe loss from which a path gets a warning.
const highLoss = 0.25

// paths describes the path to each WireGuard peer that is reached through NAT. A relayed path is
// slower but works, so it is not a problem.
func paths(c Cluster) (out findings) {
	for _, peer := range c.Paths {
		path := peer.Path
		if path.Kind == "" {
			continue
		}

		found := fmt.Sprintf("%s: %s", peer.Name, path.Kind)
		if path.Addr.IsValid() {
			found += fmt.Sprintf(" to %s", path.Addr)
		}
		found += fmt.Sprintf(" (%s), round trip %v, %.0f%% loss",
			path.Reason, path.RTT.Round(100*time.Microsecond), 100*path.Loss)

		if path.Loss < highLoss {
			out.add("paths", overlay.Good, "", "%s", found)
		} else {
			out.add("paths", overlay.Warning,
				"heddle doctor   # on "+peer.Name+", to see whether its other paths lose packets too", "%s", found)
		}
	}
	return out
}

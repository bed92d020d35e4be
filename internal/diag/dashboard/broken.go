package dashboard

import (
	"fmt"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// Each function says why something does not work, in a few words, or "".

func brokenNode(n overlay.NodeRow) string {
	if n.Status == "down" {
		return "does not answer the other nodes"
	}
	return ""
}

func brokenNetwork(n overlay.NetworkRow) string {
	for _, c := range n.IPAM.Config {
		if c.Addresses > 0 && c.InUse >= c.Addresses {
			return fmt.Sprintf("has no free address in %s", c.Subnet)
		}
	}
	return ""
}

func brokenService(s overlay.ServiceRow) string {
	var why []string
	for _, b := range s.Backends {
		if b.Used {
			return ""
		}
		why = append(why, b.Workload+" is "+b.Out)
	}
	if len(why) == 0 {
		return "has no backends"
	}
	if len(why) > 3 {
		why = append(why[:3], "…")
	}
	return "no backend is in use: " + strings.Join(why, ", ")
}

func brokenEndpoint(e overlay.Endpoint) string {
	switch {
	case e.State == overlay.EndpointLost:
		return "its namespace is gone"
	case e.State == overlay.EndpointFailed:
		return "the kernel of its node refuses something it needs"
	case strings.HasPrefix(e.Health, overlay.HealthUnhealthy):
		return e.Health
	}
	return ""
}

package containerengine

import (
	"encoding/json"
	"fmt"
	"maps"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services/traefik"
)

// addRouteLabels adds a container's Traefik labels to the description of its endpoint. It adds all or
// none, because a missing one may be the one that requires authentication.
func addRouteLabels(d overlay.Described, routes map[string]string, c Container, e overlay.Endpoint) error {
	if len(routes) == 0 {
		return nil
	}

	size, room := encodedSize(routes), roomForRoutes(d, e)
	if size <= room {
		maps.Copy(d.Labels, routes)
		return nil
	}

	if routes[traefik.LabelEnable] != "" {
		d.Labels[traefik.LabelEnable] = traefik.Incomplete
	}
	return fmt.Errorf(
		"heddle serves no routes for container %s in network %s, because its Traefik labels are too large (%d bytes as JSON, at most %d); move some options to a service, or to Traefik's file provider",
		c.Name, e.NetworkName, size, room)
}

// roomForRoutes returns how many bytes of route labels fit into an endpoint's record.
func roomForRoutes(d overlay.Described, e overlay.Endpoint) int {
	const (
		fixedFields = 1536 // IDs, addresses, the workload's name and its health
		perAllowed  = 96   // an overlay.Taken
	)
	used := fixedFields + encodedSize([]any{d.Labels, d.Aliases, e.Tags}) + perAllowed*len(e.Allow.Addresses)
	return max(0, min(overlay.MaxRouteLabelBytes, overlay.MaxStatement-used))
}

func encodedSize(v any) int {
	encoded, _ := json.Marshal(v) // strings cannot fail
	return len(encoded)
}

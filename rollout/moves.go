package rollout

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"slices"

	"github.com/heddle-net/heddle/internal/composelabel"
)

// This file moves a running project to the networks of its stack.

// connectOldContainers lets the containers that leave a network reach those that have moved, also if the rollout fails
// or omits their service.
func (h *host) connectOldContainers(ctx context.Context) {
	for _, c := range h.found {
		s := h.project.Services[c.Labels[composelabel.Service]]
		if h.stack == nil || s == nil || !c.isRunning() {
			continue
		}
		names, current := s.NetworkNames(), slices.Collect(maps.Keys(c.NetworkSettings.Networks))
		leaves := slices.ContainsFunc(current, func(name string) bool { return names[name] == nil })

		for key, a := range s.Networks {
			name := h.project.Networks[key].Name
			if !leaves || !h.isDerived(key) || slices.Contains(current, name) || h.hasFixedAddresses(key) {
				continue
			}
			endpoint := map[string]any{"Aliases": names[name], "DriverOpts": a.DriverOpts, "GwPriority": -1} // its ports stay where they are
			body, _ := json.Marshal(map[string]any{"Container": c.ID, "EndpointConfig": endpoint})
			h.say("%s: connect %s to %s", s.Name, c.name(), name)
			if _, err := h.docker.do(ctx, http.MethodPost, "/networks/"+name+"/connect", body); err != nil {
				h.say("%s: warning: %s cannot reach the new containers: %v", s.Name, c.name(), err)
			}
		}
	}
}

// hasFixedAddresses reports whether an old container could take the address of a new one.
func (r *rollout) hasFixedAddresses(key string) bool {
	for _, s := range r.project.Services {
		if a, isMember := s.Networks[key]; isMember && cmp.Or(a.IPv4, a.IPv6) != "" {
			return true
		}
	}
	return false
}

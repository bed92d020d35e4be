package stack

import (
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/manifest"
)

// Removal removes what a project owns, once its containers are gone. It implements apply.Planner.
type Removal struct {
	Project string
	// Users describes a container that is not the project's, and may be stopped, by the name of its network.
	Users map[string]string
}

// Plan returns the changes. Its warnings name the networks that stay.
func (r Removal) Plan(c manifest.Cluster, o manifest.Options) (manifest.Plan, error) {
	var kept []overlay.NetworkSpec
	var reasons []string
	for _, n := range c.Networks {
		if n.Labels[overlay.LabelOwner] != Owner(r.Project) {
			continue
		}
		if user := r.userOf(n, c); user != "" {
			kept = append(kept, n.NetworkSpec)
			reasons = append(reasons, fmt.Sprintf("network %s stays, because it has %s; `heddle network rm %[1]s` removes it", n.Name, user))
		}
	}

	p, err := plan(r.Project, kept, nil, c, o)
	p.Warnings = reasons
	return p, err
}

func (r Removal) userOf(n overlay.Network, c manifest.Cluster) string {
	if n.Policy != nil {
		return "a policy"
	}
	for _, s := range c.Services {
		isCopy := s.Origin != "" && s.Origin != s.ID
		if s.Network == n.ID && (s.Labels[overlay.LabelOwner] != Owner(r.Project) || isCopy) {
			return "the service " + s.Name
		}
	}
	if i := slices.IndexFunc(c.EgressIPs, func(e overlay.EgressIP) bool { return e.Network == n.ID }); i >= 0 {
		return "the egress IP " + c.EgressIPs[i].Name
	}
	for _, row := range c.Rows {
		if row.ID == n.ID && len(row.Endpoints) > 0 {
			return "the workload " + row.Endpoints[0].Name + " on " + row.Endpoints[0].NodeName
		}
	}
	return r.Users[n.Name]
}

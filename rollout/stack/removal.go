package stack

import (
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/manifest"
)

// Removal removes what a project owns, once its containers are gone. It implements apply.Planner.
type Removal struct {
	Project string
	// Users describes a container that is not the project's, and may be stopped, by the name of its network.
	Users map[string]string
}

// Plan returns the changes.
func (r Removal) Plan(c manifest.Cluster, o manifest.Options) (manifest.Plan, error) {
	var networks []overlay.NetworkSpec
	for _, n := range c.Networks {
		if r.owns(n.Labels) && r.userOf(n, c) != "" {
			networks = append(networks, n.NetworkSpec)
		}
	}
	return plan(r.Project, networks, nil, c, o)
}

// Emptied returns the cluster as it is without the project's containers.
func (r Removal) Emptied(c manifest.Cluster) manifest.Cluster {
	c.Rows = slices.Clone(c.Rows)
	for i, row := range c.Rows {
		c.Rows[i].Endpoints = slices.DeleteFunc(slices.Clone(row.Endpoints), func(e overlay.Endpoint) bool { return e.Labels[composelabel.Project] == r.Project })
	}
	return c
}

// Kept says why networks of the project stay.
func (r Removal) Kept(c manifest.Cluster) (reasons []string) {
	for _, n := range c.Networks {
		if user := r.userOf(n, c); user != "" && r.owns(n.Labels) {
			reasons = append(reasons, fmt.Sprintf("network %s stays, because it has %s; `heddle network rm %[1]s` removes it", n.Name, user))
		}
	}
	return reasons
}

func (r Removal) owns(labels map[string]string) bool {
	return labels[overlay.LabelOwner] == Owner(r.Project)
}

func (r Removal) userOf(n overlay.Network, c manifest.Cluster) string {
	if n.Policy != nil {
		return "a policy"
	}
	for _, s := range c.Services {
		isCopy := s.Origin != "" && s.Origin != s.ID
		if s.Network == n.ID && (!r.owns(s.Labels) || isCopy) {
			return "the service " + s.Name
		}
	}
	if i := slices.IndexFunc(c.EgressIPs, func(e overlay.EgressIP) bool { return e.Network == n.ID }); i >= 0 {
		return "the egress IP " + c.EgressIPs[i].Name
	}
	for _, row := range c.Rows {
		if i := slices.IndexFunc(row.Endpoints, func(e overlay.Endpoint) bool { return e.Labels[composelabel.Project] != r.Project }); row.ID == n.ID && i >= 0 {
			return "the workload " + row.Endpoints[i].Name + " on " + row.Endpoints[i].NodeName
		}
	}
	return r.Users[n.Name]
}

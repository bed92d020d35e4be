//go:build linux

package daemon

import (
	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// withReplicas says which service each listed workload belongs to, so that the cluster's list can merge them.
func (d *Daemon) withReplicas(v nodeView, view problems.View) problems.View {
	var serviceOf map[string]string // most lists need none
	for i, p := range view.Problems {
		if p.Subject.Kind != problem.KindWorkload || p.Subject.Node != v.name {
			continue
		}
		if serviceOf == nil {
			serviceOf = d.workloadServices(v)
		}
		view.Problems[i].ReplicaOf = serviceOf[p.Subject.Name]
	}
	return view
}

// workloadServices returns the Compose service or else a service of each local workload that has one. The
// former comes first, because a container keeps it while it is stopped or outside its network.
func (d *Daemon) workloadServices(v nodeView) map[string]string {
	ofEndpoint := map[overlay.EndpointID]string{}
	for _, z := range v.zones {
		for _, s := range z.Services() {
			for _, b := range s.Backends {
				ofEndpoint[b.Endpoint] = max(ofEndpoint[b.Endpoint], z.Name+"/"+s.Name)
			}
		}
	}

	all := map[string]string{}
	for _, e := range v.endpoints {
		if e.Service != "" { // also if it does not exist
			ofEndpoint[e.ID] = e.NetworkName + "/" + e.Service
		}
		all[e.Name] = max(all[e.Name], ofEndpoint[e.ID]) // every replica must choose the same
	}

	addCompose := func(workload string, labels map[string]string) {
		if service := labels[composelabel.Service]; service != "" {
			all[workload] = labels[composelabel.Project] + "/" + service
		}
	}
	for _, e := range v.endpoints {
		addCompose(e.Name, e.Labels)
	}
	for name, labels := range d.engines.Labels() {
		addCompose(name, labels)
	}
	return all
}

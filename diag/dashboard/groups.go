package dashboard

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// group is a box on the service map: the replicas of one application component, or something outside
// the cluster's networks.
type group struct {
	ID, Name string
	Kind     groupKind
	Project  string              `json:",omitempty"` // the Compose project
	Service  overlay.ServiceID   `json:",omitempty"`
	Networks []overlay.NetworkID `json:",omitempty"`
	// Replicas counts the workloads, and Active those that have no problem or, in a service, that
	// receive connections.
	Replicas, Active int    `json:",omitempty"`
	Nodes            int    `json:",omitempty"` // the number of nodes that run a replica
	Broken           string `json:",omitempty"`
	IsExternal       bool   `json:",omitempty"` // a service with fixed addresses
}

type groupKind string

const (
	kindService   groupKind = "service"
	kindWorkloads groupKind = "workloads" // replicas without a service
	kindDevice    groupKind = "device"
	kindClients   groupKind = "clients"  // everything that connects from outside
	kindExternal  groupKind = "external" // a destination outside
	kindGone      groupKind = "gone"     // a destination inside that no longer has a holder
)

// grouping assigns each endpoint to a group.
type grouping struct {
	groups     map[string]*group
	ofEndpoint map[overlay.EndpointID]string
	marks      marks
	isDown     map[overlay.EndpointID]bool
}

// workload is the endpoints of one container, VM or device, sorted by network.
type workload []overlay.Endpoint

// groupsOf groups the workloads by service, or else by Compose service, or else by their names
// without a trailing number. A backend of several services belongs to one of them.
func groupsOf(s Snapshot) grouping {
	g := grouping{groups: map[string]*group{}, ofEndpoint: map[overlay.EndpointID]string{}}
	g.marks, g.isDown = marksOf(s), map[overlay.EndpointID]bool{}
	for _, e := range s.Endpoints {
		g.isDown[e.ID] = g.marks.whyDown(e) != ""
	}

	servicesOf := map[overlay.EndpointID][]*group{}
	for _, row := range s.Services {
		service := g.serviceGroup(row)
		g.groups[service.ID] = service
		for _, b := range row.Backends {
			servicesOf[b.Endpoint] = append(servicesOf[b.Endpoint], service)
		}
	}

	members := map[string][]workload{}
	for _, w := range workloadsOf(s.Endpoints) {
		own := cmp.Or(w.service(servicesOf), w.replicaGroup())
		if g.groups[own.ID] == nil {
			g.groups[own.ID] = own
		}
		members[own.ID] = append(members[own.ID], w)
		for _, e := range w {
			g.ofEndpoint[e.ID] = own.ID
		}
	}
	for id, all := range members {
		g.groups[id].describe(all, g.isDown)
	}
	return g
}

func serviceGroupID(id overlay.ServiceID) string { return "service:" + string(id) }

func (all grouping) serviceGroup(s overlay.ServiceRow) *group {
	g := &group{
		ID: serviceGroupID(s.ID), Name: s.Name, Kind: kindService, Service: s.ID,
		Networks: []overlay.NetworkID{s.NetworkID}, Replicas: len(s.Backends),
		Broken: all.marks.worst[problem.Service(s.Network, s.Name)].Text, IsExternal: s.IsExternal(),
	}
	nodes := map[overlay.NodeID]bool{}
	for _, b := range s.Backends {
		nodes[b.NodeID] = true
		if b.Used && !all.isDown[b.Endpoint] {
			g.Active++
		}
	}
	g.Nodes = len(nodes)
	if g.Active == 0 && g.Replicas > 0 {
		g.Broken = cmp.Or(g.Broken, s.Name+" has no working backend")
	}
	return g
}

// workloadsOf collects the endpoints that have the same node and name.
func workloadsOf(endpoints []overlay.Endpoint) (all []workload) {
	sorted := slices.SortedFunc(slices.Values(endpoints), func(a, b overlay.Endpoint) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.Name, b.Name), cmp.Compare(a.NetworkID, b.NetworkID))
	})
	for i, e := range sorted {
		if i == 0 || e.Node != sorted[i-1].Node || e.Name != sorted[i-1].Name {
			all = append(all, nil)
		}
		all[len(all)-1] = append(all[len(all)-1], e)
	}
	return all
}

// service returns the service that the workload has named, or else the first that selects it, or nil.
func (w workload) service(servicesOf map[overlay.EndpointID][]*group) (first *group) {
	for _, e := range w {
		for _, s := range servicesOf[e.ID] {
			if s.Name == e.Service {
				return s
			}
			first = cmp.Or(first, s)
		}
	}
	return first
}

// replicaNumber matches the end of names such as web1, web-2 and worker_3.
var replicaNumber = regexp.MustCompile(`[-_.]?[0-9]+$`)

// replicaGroup returns the group of a workload that is not a backend.
func (w workload) replicaGroup() *group {
	e := w[0]
	if e.Device != nil {
		return &group{ID: "device:" + string(e.Node) + "/" + e.Name, Name: e.Name, Kind: kindDevice}
	}
	if name := e.Labels[composelabel.Service]; name != "" {
		return &group{ID: "compose:" + e.Labels[composelabel.Project] + "/" + name, Name: name, Kind: kindWorkloads}
	}
	stem := cmp.Or(replicaNumber.ReplaceAllString(e.Name, ""), e.Name)
	return &group{ID: "name:" + string(e.NetworkID) + "/" + stem, Name: stem, Kind: kindWorkloads}
}

// describe completes a group from its members.
func (g *group) describe(members []workload, isDown map[overlay.EndpointID]bool) {
	first := members[0][0]
	g.Project = first.Labels[composelabel.Project]
	nodes, active := map[overlay.NodeID]bool{}, 0
	for _, w := range members {
		nodes[w[0].Node] = true
		if !slices.ContainsFunc(w, func(e overlay.Endpoint) bool { return isDown[e.ID] }) {
			active++
		}
		for _, e := range w {
			if !slices.Contains(g.Networks, e.NetworkID) {
				g.Networks = append(g.Networks, e.NetworkID)
			}
		}
	}
	slices.Sort(g.Networks)
	if g.Kind == kindService {
		return
	}

	g.Replicas, g.Active, g.Nodes = len(members), active, len(nodes)
	if active == 0 {
		g.Broken = "no replica is healthy"
	}
	if len(members) == 1 && strings.HasPrefix(g.ID, "name:") {
		g.Name = first.Name // its number distinguishes it from nothing, so it may be part of the name
	}
}

package dashboard

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/services/health"
	"github.com/heddle-net/heddle/overlay/terms"
)

// lists is the page's data: JSON rows, by list name and row ID.
type lists map[string]map[string]json.RawMessage

// Each row is the CLI's JSON for the object, with its values in standard terms, plus its problem, if any.
type (
	node struct {
		overlay.NodeRow
		Path   terms.Path `json:",omitzero"`
		Broken string     `json:",omitempty"`
	}
	network struct {
		overlay.NetworkRow
		Broken string `json:",omitempty"`
	}
	service struct {
		overlay.ServiceRow
		Balancing overlay.Policy `json:",omitzero"` // replaces Policy, which suggests a network policy
		Broken    string         `json:",omitempty"`
		// BackendChecks is set if any backend has a health check, such as that of a container.
		BackendChecks bool `json:",omitempty"`
	}
	endpoint struct {
		overlay.Endpoint
		Group  string // its box on the service map
		Broken string `json:",omitempty"`
	}
)

// listsOf converts a snapshot to lists. Rates are computed against the previous snapshot, before.
func listsOf(now, before Snapshot) lists {
	l := lists{
		"about": {}, "nodes": {}, "networks": {}, "services": {}, "endpoints": {}, "problems": {},
		"rates": {}, "conversations": {}, "history": {}, "events": {}, "denials": {}, "groups": {}, "edges": {},
	}
	g := graphOf(now, before)
	l.add("about", "about", map[string]any{
		"Node": now.Node, "Role": string(now.Role), "Missing": now.Missing,
		"Problems": l.addProblems(now.Problems, g), "Unchecked": now.Unchecked, "Denied": countDenied(now),
	})
	m := marksOf(now)

	for _, n := range now.Nodes {
		n.FastPath = terms.FastPath.Text(n.FastPath)
		l.add("nodes", string(n.ID), node{NodeRow: n, Path: terms.PathOf(now.Paths[n.ID]), Broken: m.worst[problem.Node(n.Name)].Text})
	}
	for _, n := range now.Networks {
		n.Endpoints = nil // endpoints have their own list
		l.add("networks", string(n.ID), network{NetworkRow: n, Broken: m.worst[problem.Network(n.Name)].Text})
	}
	checked := checkedEndpoints(now.Endpoints)
	for _, s := range now.Services {
		l.add("services", string(s.ID), serviceOf(s, checked, m))
	}

	l.addGraph(g)
	published := map[overlay.EndpointID][]overlay.Publish{}
	for _, reading := range now.Traffic {
		maps.Copy(published, reading.Published)
	}
	for _, e := range now.Endpoints {
		e.Publish = published[e.ID]
		l.add("endpoints", string(e.ID), endpoint{Endpoint: e, Group: g.ofEndpoint[e.ID], Broken: cmp.Or(m.whyDown(e), m.worst[subjectOf(e)].Text)})
	}

	for id, r := range rates(now.Traffic, before.Traffic) {
		l.add("rates", string(id), r)
	}
	for _, c := range conversations(now, before, g) {
		l.add("conversations", c.From+" "+c.To, c)
	}
	for id, h := range histories(now.Traffic) {
		l.add("history", id, h)
	}

	for _, e := range now.Events {
		l.add("events", fmt.Sprint(e.Time.UnixNano(), e.Node, e.Kind, e.Action, e.ID, e.Name), terms.Event(e))
	}
	l.addDenials(now.Denials)
	return l
}

// checkedEndpoints returns the endpoints whose health shows that they have a health check.
func checkedEndpoints(all []overlay.Endpoint) map[overlay.EndpointID]bool {
	checked := map[overlay.EndpointID]bool{}
	for _, e := range all {
		status := health.Parse(e.Health)
		failsInEngine := status.Engine == health.ContainerStarting || status.Engine == health.ContainerUnhealthy
		if failsInEngine || status.Checked != "" && !overlay.IsDetaching(e.Health) {
			checked[e.ID] = true
		}
	}
	return checked
}

func serviceOf(s overlay.ServiceRow, checked map[overlay.EndpointID]bool, m marks) service {
	row := service{ServiceRow: s, Balancing: s.Policy, Broken: m.worst[problem.Service(s.Network, s.Name)].Text}
	row.Policy = overlay.Policy{}
	row.Health = s.Health.DefaultHealth()

	row.Backends = slices.Clone(s.Backends)
	for i, b := range row.Backends {
		row.Backends[i].Out = terms.BackendState.Text(b.Out)
		row.BackendChecks = row.BackendChecks || checked[b.Endpoint]
	}
	return row
}

func (l lists) add(list, id string, row any) {
	if b, err := json.Marshal(row); err == nil {
		l[list][id] = b
	}
}

// change is an update to one list.
type change struct {
	Set  map[string]json.RawMessage `json:"set,omitempty"`
	Gone []string                   `json:"gone,omitempty"`
}

// changes returns the updates that turn previous into now. Unchanged lists are omitted.
func changes(previous, now lists) map[string]change {
	out := map[string]change{}
	for name, rows := range now {
		c := change{Set: map[string]json.RawMessage{}}
		for id, row := range rows {
			if string(previous[name][id]) != string(row) {
				c.Set[id] = row
			}
		}
		for id := range previous[name] {
			if _, stays := rows[id]; !stays {
				c.Gone = append(c.Gone, id)
			}
		}
		if len(c.Set)+len(c.Gone) > 0 {
			out[name] = c
		}
	}
	return out
}

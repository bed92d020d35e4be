package maintenance

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// Each letter is a node, and a is to be drained.
func TestRedundancy(t *testing.T) {
	const allowed = "<nil>"
	type healthByNode = map[overlay.NodeID]string
	type findings = map[string]Finding // by observer and backend
	closed, avoided := Finding{Unready: "w does not listen", Closed: true}, Finding{Avoided: "packet loss"}
	pair := healthByNode{"a": "", "b": ""}
	for name, c := range map[string]struct {
		voters, drained, silent string
		backends                healthByNode
		found                   findings
		unsurveyed              overlay.NodeID
		want                    string
	}{
		"replicated":                {voters: "abc", backends: healthByNode{"a": "", "b": ""}, want: allowed},
		"only backend":              {backends: healthByNode{"a": ""}, want: "no other node has one"},
		"repeated":                  {drained: "a", backends: healthByNode{"a": ""}, want: "no other node has one"},
		"replica's node is drained": {drained: "b", backends: healthByNode{"a": "", "b": ""}, want: "b is drained"},
		"replica's node is silent":  {silent: "b", backends: healthByNode{"a": "", "b": ""}, want: "b does not respond"},
		"replica is drained":        {backends: healthByNode{"a": "", "b": health.Status{Drained: true}.String()}, want: "w on b is drained"},
		"replica is a last resort":  {backends: healthByNode{"a": "", "b": health.ContainerUnhealthy}, want: "w on b is unhealthy"},
		"only a last resort":        {backends: healthByNode{"a": health.ContainerUnhealthy}, want: "last backend"},
		"nothing to lose":           {backends: healthByNode{"a": "unhealthy: refused"}, want: allowed},
		"replica does not listen":   {backends: pair, found: findings{"bb": closed}, want: "on b, w does not listen"},
		"neither listens":           {backends: pair, found: findings{"aa": closed, "bb": closed}, want: allowed},
		"replica is not checked":    {backends: pair, unsurveyed: "b", want: "b has not confirmed"},
		"replica is avoided":        {backends: pair, found: findings{"cb": avoided}, want: "last resort for c: packet loss"},
		"client reaches neither":    {backends: pair, found: findings{"ca": avoided, "cb": avoided}, want: allowed},
		"each client has a spare":   {backends: healthByNode{"a": "", "b": "", "c": ""}, found: findings{"bc": avoided, "cb": avoided}, want: allowed},
		"two managers":              {voters: "ab", want: "three managers"},
		"manager is down":           {voters: "abc", silent: "c", want: "quorum without it (c does not respond)"},
		"manager is drained":        {voters: "abc", drained: "c", want: "quorum without it (c is drained)"},
		"five managers":             {voters: "abcde", drained: "c", want: allowed},
		"worker":                    {voters: "bcd", silent: "c", want: allowed},
	} {
		r := Redundancy{Node: "a", Nodes: map[overlay.NodeID]overlay.Node{}}
		for letter := range strings.SplitSeq("abcde", "") {
			node := overlay.Node{ID: overlay.NodeID(letter), Name: letter}
			if strings.Contains(c.drained, letter) {
				node.Availability = overlay.Drain
			}
			if strings.Contains(c.voters, letter) {
				r.Voters = append(r.Voters, node.ID)
			}
			r.Nodes[node.ID] = node
		}

		in := services.Input{Services: []overlay.Service{{ServiceSpec: overlay.ServiceSpec{Name: "shop"}}}}
		for node, status := range c.backends {
			in.Records = append(in.Records, &overlay.Record{
				Endpoint: overlay.EndpointID(node), Owner: node, Workload: "w", Service: "shop", Health: status,
				IPs: []netip.Addr{netip.MustParseAddr("10.0.0.2")},
			})
		}
		r.Networks = []Network{{Services: new(services.Finder).Next(in)}}

		r.Surveys = map[overlay.NodeID]Survey{}
		for observer := range r.Nodes {
			r.Surveys[observer] = Survey{"": {}}
			for node := range c.backends {
				r.Surveys[observer][""][overlay.EndpointID(node)] = c.found[string(observer+node)]
			}
		}
		delete(r.Surveys, c.unsurveyed)

		responded := map[overlay.NodeID]bool{}
		for _, id := range r.Substitutes() {
			responded[id] = !strings.Contains(c.silent, string(id))
		}
		if got := fmt.Sprint(r.Check(responded)); !strings.Contains(got, c.want) {
			t.Errorf("%s: %s, want %q", name, got, c.want)
		}
	}
}

// Each letter is a node, and a is to be drained. The backend is on c.
func TestLastIngressNodeIsNotRedundant(t *testing.T) {
	nodes := map[overlay.NodeID]overlay.Node{
		"a": {Name: "a"}, "b": {Name: "b"}, "c": {Name: "c"}, "drained": {Name: "drained", Availability: overlay.Drain}, "silent": {Name: "silent"},
	}
	for list, refused := range map[string]bool{"": false, "b": false, "a b": false, "a": true, "a drained removed silent": true} {
		s := &services.Service{Backends: []services.Backend{{Node: "c"}}}
		s.IngressNodes, s.Publish = strings.Fields(list), []overlay.Publish{{Mode: overlay.PublishIngress}}
		r := Redundancy{Node: "a", Nodes: nodes, Networks: []Network{{Services: []*services.Service{s}}}}

		responded := map[overlay.NodeID]bool{}
		for _, id := range r.Substitutes() {
			responded[id] = id != "silent"
		}
		if err := r.Check(responded); strings.Contains(fmt.Sprint(err), "last ingress node") != refused {
			t.Errorf("list %q: got %v, want refused = %t", list, err, refused)
		}
	}
}

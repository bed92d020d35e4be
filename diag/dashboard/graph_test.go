package dashboard

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/policy"
	"github.com/heddle-net/heddle/overlay/traffic"
)

var (
	addr = netip.MustParseAddr
	noon = time.Unix(1_000_000, 0)
)

// shop has a proxy, a service with a replica on each of two nodes, a database and a laptop.
func shop() Snapshot {
	member := func(id overlay.EndpointID, name, node, ip string) overlay.Endpoint {
		return overlay.Endpoint{
			ID: id, Name: name, Node: overlay.NodeID(node), NodeName: node, NetworkID: "shop",
			IPv4: netip.PrefixFrom(addr(ip), 24),
		}
	}
	s := Snapshot{
		At:    noon,
		Nodes: []overlay.NodeRow{{ID: "n1", Addr: "192.168.0.1:5377"}},
		Networks: []overlay.NetworkRow{{
			ID: "shop", Policy: overlay.PolicySummary{Mode: overlay.PolicyEnforce},
			IPAM: overlay.IPAMRow{Config: []overlay.IPAMConfigRow{{Subnet: netip.MustParsePrefix("10.0.0.0/24")}}},
		}},
		Services: []overlay.ServiceRow{{
			ID: "web", Name: "web", NetworkID: "shop", VIPs: []netip.Addr{addr("10.0.0.100")},
			Ports:    []overlay.ServicePort{{Proto: "tcp", Port: 80, Target: 8000}},
			Backends: []overlay.BackendRow{{Endpoint: "w1", NodeID: "n1", Used: true}, {Endpoint: "w2", NodeID: "n2"}},
		}},
		Endpoints: []overlay.Endpoint{
			member("proxy", "proxy", "n1", "10.0.0.2"),
			member("w1", "shop-web-1", "n1", "10.0.0.3"),
			member("w2", "shop-web-1", "n2", "10.0.0.4"),
			member("db", "db", "n2", "10.0.0.5"),
			member("laptop", "laptop", "n1", "10.0.0.6"),
		},
	}
	s.Endpoints[4].Device = &overlay.Device{}
	return s
}

func TestGroups(t *testing.T) {
	s := shop()
	compose := func(project string) map[string]string {
		return map[string]string{composelabel.Project: project, composelabel.Service: "cache"}
	}
	s.Endpoints = append(s.Endpoints, []overlay.Endpoint{
		{ID: "w1-back", Name: "shop-web-1", Node: "n1", NetworkID: "back"},
		{ID: "c1", Name: "blog-cache-1", Node: "n1", NetworkID: "back", Labels: compose("blog")},
		{ID: "c2", Name: "renamed", Node: "n2", NetworkID: "back", Labels: compose("blog"), Health: "unhealthy"},
		{ID: "c3", Name: "wiki-cache-1", Node: "n1", NetworkID: "back", Labels: compose("wiki"), Health: "unhealthy"},
		{ID: "j1", Name: "job-1", Node: "n1", NetworkID: "back"},
		{ID: "j2", Name: "job2", Node: "n1", NetworkID: "back"},
		{ID: "s3", Name: "s3", Node: "n1", NetworkID: "back"},
	}...)

	var got []string
	for _, g := range groupsOf(s).groups {
		got = append(got, strings.TrimSpace(fmt.Sprintf("%s %s/%s %d/%d on %d in %s %s",
			g.Kind, g.Project, g.Name, g.Active, g.Replicas, g.Nodes, g.Networks, g.Broken)))
	}
	slices.Sort(got)
	want := []string{
		"device /laptop 1/1 on 1 in [shop]",
		"service /web 1/2 on 2 in [back shop]",
		"workloads /db 1/1 on 1 in [shop]",
		"workloads /job 2/2 on 1 in [back]",
		"workloads /proxy 1/1 on 1 in [shop]",
		"workloads /s3 1/1 on 1 in [back]",
		"workloads blog/cache 1/2 on 2 in [back]",
		"workloads wiki/cache 0/1 on 1 in [back] no replica is healthy",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func TestEdges(t *testing.T) {
	// Totals are for two seconds.
	out := func(from overlay.EndpointID, to string, port uint16, started uint64, open int, sent uint64) traffic.Edge {
		return traffic.Edge{Endpoint: from, Peer: addr(to), Proto: "tcp", Port: port, Started: started, Open: open, Sent: sent}
	}
	in := func(to overlay.EndpointID, from string, port uint16, started uint64, open int, sent uint64) traffic.Edge {
		e := out(to, from, port, started, open, sent)
		e.Inbound = true
		return e
	}
	web := func(node string) flows.Peer { return flows.Peer{Kind: policy.Workload, Name: "shop-web-1", Node: node} }
	web1, web2, db := web("n1"), web("n2"), flows.Peer{Kind: policy.Workload, Name: "db", Node: "n2"}
	web1.Addr, web2.Addr = addr("10.0.0.3"), addr("10.0.0.4")
	logged := func(v flows.Verdict, from, to flows.Peer, port uint16, ago time.Duration) flows.Flow {
		return flows.Flow{Network: "shop", Verdict: v, From: from, To: to, Proto: "tcp", Port: port, Last: noon.Add(-ago)}
	}
	api := flows.Peer{Kind: policy.Outside, Addr: addr("203.0.113.7"), Names: []string{"api.example.test"}}

	for _, c := range []struct {
		name    string
		edges   []traffic.Edge
		flows   []flows.Flow
		publish []overlay.Publish
		want    []string
	}{
		{
			name: "replicas add up, and both ends of a connection count once",
			edges: []traffic.Edge{
				out("proxy", "10.0.0.3", 8000, 200, 1, 20), out("proxy", "10.0.0.4", 8000, 120, 0, 0),
				in("w1", "10.0.0.2", 8000, 200, 1, 20), in("w2", "10.0.0.2", 8000, 120, 0, 0),
			},
			want: []string{"proxy → web 8000/tcp {1 160 10}"},
		},
		{
			name:  "a virtual IP stands for its backends",
			edges: []traffic.Edge{out("laptop", "10.0.0.100", 80, 4, 0, 0), in("w1", "10.0.0.6", 8000, 4, 1, 20)},
			want:  []string{"laptop → web 8000/tcp {1 2 10}"},
		},
		{
			name:  "the server counts for a client that is not sampled",
			edges: []traffic.Edge{in("db", "10.0.0.4", 5432, 6, 0, 0)},
			want:  []string{"web → db 5432/tcp {0 3 0}"},
		},
		{
			name: "probes, the gateway and former workloads are not shown",
			edges: []traffic.Edge{
				in("db", "10.0.0.2", 9, 1, 0, 0), out("db", "10.0.0.1", 53, 1, 0, 0), out("proxy", "10.0.0.77", 8000, 1, 0, 0),
				out("gone", "10.0.0.5", 5432, 1, 0, 0),
			},
		},
		{
			name:    "published ports",
			publish: []overlay.Publish{{Port: 8080, Target: 80, Proto: "tcp"}, {Port: 514, Target: 514, Proto: "udp"}},
			edges:   []traffic.Edge{in("w1", "198.51.100.1", 8000, 2, 0, 0), in("w2", "198.51.100.1", 8000, 2, 0, 0)},
			want:    []string{"Outside clients → web 514/udp {0 0 0} [514]", "Outside clients → web 8000/tcp {0 2 0} [8080]"},
		},
		{
			name: "egress",
			edges: []traffic.Edge{
				out("w1", "203.0.113.7", 443, 2, 0, 0), out("w1", "203.0.113.8", 443, 2, 0, 0),
				out("w1", "192.168.0.1", 22, 2, 0, 0), out("w1", "192.168.0.9", 22, 2, 0, 0),
			},
			flows: []flows.Flow{logged(flows.Allowed, web1, api, 443, 0)},
			want: []string{
				"web → Cluster hosts 22/tcp {0 1 0}", "web → Internet 443/tcp {0 1 0}",
				"web → Private network 22/tcp {0 1 0}", "web → api.example.test 443/tcp {0 1 0} allowed",
			},
		},
		{
			name:  "the latest verdict counts",
			flows: []flows.Flow{logged(flows.Denied, web1, db, 5432, time.Minute), logged(flows.Allowed, web1, db, 5432, 0)},
			want:  []string{"web → db 5432/tcp {0 0 0} allowed"},
		},
		{
			name:  "one replica is denied",
			flows: []flows.Flow{logged(flows.Denied, web1, db, 5432, time.Minute), logged(flows.Allowed, web2, db, 5432, 0)},
			want:  []string{"web → db 5432/tcp {0 0 0} denied partly"},
		},
		{
			name:  "an old entry explains a connection, but adds no edge",
			edges: []traffic.Edge{out("w1", "10.0.0.5", 5432, 0, 1, 0)},
			flows: []flows.Flow{
				logged(flows.Allowed, web1, db, 5432, time.Hour), logged(flows.Denied, web1, db, 22, time.Hour),
				logged(flows.Audited, web1, db, 23, 0), // from before the policy was enforced
			},
			want: []string{"web → db 5432/tcp {1 0 0} allowed"},
		},
	} {
		now := shop()
		now.Flows = c.flows
		now.Services[0].Publish = c.publish
		now.Traffic = []traffic.Reading{{At: noon, Edges: c.edges, Sampled: []overlay.EndpointID{"proxy", "w1", "db", "laptop"}}}
		g := graphOf(now, Snapshot{Traffic: []traffic.Reading{{At: noon.Add(-2 * time.Second)}}})

		var got []string
		for _, e := range g.edges {
			text := fmt.Sprintf("%s → %s %s %v %s", g.groups[e.From].Name, g.groups[e.To].Name, e.Port, e.load, e.Verdict)
			if e.Partly {
				text += " partly"
			}
			if len(e.Published) > 0 {
				text += fmt.Sprint(e.Published)
			}
			got = append(got, strings.TrimSpace(text))
		}
		if slices.Sort(got); !slices.Equal(got, c.want) {
			t.Errorf("%s:\n got %q\nwant %q", c.name, got, c.want)
		}
	}
}

// Short connections get a line in the view by host too.
func TestConversationsIncludeShortConnections(t *testing.T) {
	now, before := shop(), Snapshot{Traffic: []traffic.Reading{{At: noon.Add(-time.Second)}}}
	now.Traffic = []traffic.Reading{{At: noon, Edges: []traffic.Edge{
		{Endpoint: "w1", Peer: addr("10.0.0.5"), Proto: "tcp", Port: 5432, Started: 160},
	}}}
	got := conversations(now, before, graphOf(now, before))
	if want := []conversation{{From: "db", To: "w1", Started: 160}}; !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

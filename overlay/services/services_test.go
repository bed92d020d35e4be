package services

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
)

func id(c string) string { return strings.Repeat(c, 32) }

func service(name string) overlay.Service {
	return overlay.Service{ID: overlay.ServiceID(id("5")), ServiceSpec: overlay.ServiceSpec{Name: name, Mode: overlay.ModeVIP}}
}

func record(n int, change func(*overlay.Record)) *overlay.Record {
	r := &overlay.Record{
		Endpoint: overlay.EndpointID(fmt.Sprintf("%032x", n)), Owner: overlay.NodeID(id("a")), Workload: fmt.Sprint("w", n),
		IPs: []netip.Addr{netip.AddrFrom4([4]byte{10, 0, 0, byte(n)})}, Service: "web",
	}
	change(r)
	return r
}

// text lists a service's backends with their reasons, marking active ones with "!".
func text(s *Service) string {
	var out []string
	for _, b := range s.Backends {
		t := b.Workload + string(b.Reason)
		if b.Active {
			t += "!"
		}
		out = append(out, t)
	}
	return strings.Join(out, " ")
}

func TestBackendSelection(t *testing.T) {
	selecting := service("web")
	selecting.Selector = map[string]string{"tier": "front", "zone": "1"}
	b := overlay.NodeID(id("b"))
	health := func(h string) func(*overlay.Record) { return func(r *overlay.Record) { r.Health = h } }
	onB := func(r *overlay.Record) { r.Owner = b }
	for _, c := range []struct {
		name    string
		service overlay.Service
		records []*overlay.Record
		nodes   map[overlay.NodeID]overlay.Node
		want    string
	}{
		{"by name", service("web"), []*overlay.Record{record(2, func(*overlay.Record) {}), record(1, func(*overlay.Record) {}), record(3, func(r *overlay.Record) { r.Service = "shop" })}, nil, "w1! w2!"},
		{"by all labels", selecting, []*overlay.Record{
			record(1, func(r *overlay.Record) {
				r.Service, r.Labels = "", map[string]string{"tier": "front", "zone": "1", "x": "y"}
			}),
			record(2, func(r *overlay.Record) { r.Service, r.Labels = "", map[string]string{"tier": "front"} }),
			record(3, func(r *overlay.Record) { r.Labels = map[string]string{"tier": "front", "zone": "1"} }),
		}, nil, "w1! w3!"},
		{"without addresses, or gone", service("web"), []*overlay.Record{record(1, func(r *overlay.Record) { r.IPs = nil }), record(2, func(r *overlay.Record) { r.Deleted = true })}, nil, ""},
		{"by its health", service("web"), []*overlay.Record{
			record(1, health("healthy")), record(2, health("unhealthy: connection refused")), record(3, health("starting")), record(4, health("leaving")), record(5, health("")),
		}, nil, "w1! w2unhealthy w3starting w4leaving w5!"},
		{"all unhealthy", service("web"), []*overlay.Record{record(1, health("unhealthy"))}, nil, "w1unhealthy"},
		{"on a suspended node", service("web"), []*overlay.Record{record(1, func(*overlay.Record) {}), record(2, onB)}, nil, "w1! w2suspended"},
		{"on suspended nodes only", service("web"), []*overlay.Record{record(1, health("unhealthy")), record(2, onB), record(3, func(r *overlay.Record) { r.Owner, r.Health = b, "leaving" })}, nil, "w1unhealthy w2suspended! w3leaving"},
		{
			"on a draining node", service("web"),
			[]*overlay.Record{record(1, func(*overlay.Record) {}), record(2, func(r *overlay.Record) { r.Owner = overlay.NodeID(id("c")) })},
			map[overlay.NodeID]overlay.Node{overlay.NodeID(id("c")): {Availability: overlay.Drain}},
			"w1! w2draining",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			in := Input{Services: []overlay.Service{c.service}, Records: c.records, Nodes: c.nodes, Suspended: map[overlay.NodeID]time.Time{b: time.Unix(9, 0)}}
			s := new(Finder).Next(in)[0]
			if got := text(s); got != c.want {
				t.Errorf("backends are %q, want %q", got, c.want)
			}
			for _, b := range s.Backends {
				if b.Reason == Suspended && b.Since != time.Unix(9, 0) {
					t.Errorf("%s is suspended since %s", b.Workload, b.Since)
				}
				if b.Reason == Unhealthy && strings.Contains(in.Records[0].Health, ": ") && b.Detail == "" {
					t.Errorf("%s lost the cause", b.Workload)
				}
			}
		})
	}
}

// Incremental results equal those of a new Finder.
func TestIncrementalResultMatchesRebuild(t *testing.T) {
	nodes := []overlay.NodeID{overlay.NodeID(id("a")), overlay.NodeID(id("b"))}
	rapid.Check(t, func(t *rapid.T) {
		var finder Finder
		in := Input{Self: nodes[0], Nodes: map[overlay.NodeID]overlay.Node{}, Suspended: map[overlay.NodeID]time.Time{}}

		// withClaims passes the endpoints as the agent does: all as claims, and local ones also as records.
		claimOf := map[*overlay.Record]*overlay.Claim{}
		withClaims := func(in Input) Input {
			for _, r := range in.Records {
				claimOf[r] = cmp.Or(claimOf[r], &overlay.Claim{Record: *r})
				in.Claims = append(in.Claims, claimOf[r])
			}
			slices.SortFunc(in.Claims, overlay.CompareClaims)
			in.Records = slices.DeleteFunc(slices.Clone(in.Records), func(r *overlay.Record) bool { return r.Owner != in.Self })
			return in
		}
		t.Repeat(map[string]func(*rapid.T){
			"endpoint": func(t *rapid.T) {
				r := record(rapid.IntRange(0, 5).Draw(t, "endpoint"), func(r *overlay.Record) {
					r.Owner = rapid.SampledFrom(nodes).Draw(t, "owner")
					r.Service = rapid.SampledFrom([]string{"", "s0", "s1", "s2"}).Draw(t, "service")
					r.Health = rapid.SampledFrom([]string{"", "leaving", "unhealthy"}).Draw(t, "health")
					r.Labels = rapid.SampledFrom([]map[string]string{nil, {"tier": "0"}, {"tier": "1", "zone": "0"}}).Draw(t, "labels")
					r.Deleted = rapid.IntRange(0, 4).Draw(t, "deleted") == 0
				})
				in.Records = slices.DeleteFunc(slices.Clone(in.Records), func(o *overlay.Record) bool { return o.Endpoint == r.Endpoint })
				if rapid.IntRange(0, 3).Draw(t, "gone") > 0 {
					in.Records = append(in.Records, r)
				}
			},
			"services": func(t *rapid.T) {
				in.Services, in.Index = nil, nil
				for i := range rapid.IntRange(0, 3).Draw(t, "services") {
					s := service(fmt.Sprint("s", i))
					s.ID, s.Updated = overlay.ServiceID(fmt.Sprint(i)), rapid.Uint64Range(0, 1).Draw(t, "updated")
					if s.Updated == 1 {
						s.Selector = map[string]string{"tier": fmt.Sprint(i)}
					}
					in.Services = append(in.Services, s)
				}
				in.Index = NewIndex(in.Services)
			},
			"nodes": func(t *rapid.T) {
				n := rapid.SampledFrom(nodes).Draw(t, "node")
				in.Nodes, in.Suspended = maps.Clone(in.Nodes), maps.Clone(in.Suspended)
				in.Nodes[n] = overlay.Node{Availability: rapid.SampledFrom([]overlay.Availability{overlay.Active, overlay.Drain}).Draw(t, "availability")}
				delete(in.Suspended, n)
				if rapid.Bool().Draw(t, "suspended") {
					in.Suspended[n] = time.Unix(9, 0)
				}
			},
			"": func(t *rapid.T) {
				want := new(Finder).Next(in)
				got := finder.Next(withClaims(in))
				if len(got) != len(want) {
					t.Fatalf("%d services, want %d", len(got), len(want))
				}
				for i := range want {
					if got[i].Name != want[i].Name || text(got[i]) != text(want[i]) {
						t.Fatalf("%s has %s, want %s", got[i].Name, text(got[i]), text(want[i]))
					}
				}
			},
		})
	})
}

// A service gets a new pointer if and only if it has changed.
func TestUnchangedServicesKeepTheirPointers(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 5).Draw(t, "services")
		in := Input{}
		for i := range n {
			s := service(fmt.Sprint("s", i))
			s.ID = overlay.ServiceID(fmt.Sprintf("%032x", i))
			in.Services = append(in.Services, s)
		}
		for i := range rapid.IntRange(0, 12).Draw(t, "records") {
			in.Records = append(in.Records, record(i, func(r *overlay.Record) { r.Service = fmt.Sprint("s", rapid.IntRange(0, n-1).Draw(t, "of")) }))
		}
		var finder Finder
		before := finder.Next(in)
		slices.Reverse(in.Records) // the order must not matter
		changed := -1
		if len(in.Records) > 0 && rapid.Bool().Draw(t, "change") {
			r := *in.Records[0]
			r.Health, in.Records[0] = "unhealthy", &r
			_, _ = fmt.Sscanf(r.Service, "s%d", &changed)
		}
		for i, s := range finder.Next(in) {
			if same := s == before[i]; same == (i == changed) {
				t.Fatalf("service %d: same pointer is %v, but service %d changed", i, same, changed)
			}
		}
	})
}

package zone

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

const (
	self = overlay.NodeID("a1")
	peer = overlay.NodeID("b2")
	blue = overlay.NetworkID("b0")
	red  = overlay.NetworkID("e0")
)

func network(id overlay.NetworkID, name, prefix string) Network {
	p := netip.MustParsePrefix(prefix)
	return Network{Network: overlay.Network{ID: id, NetworkSpec: overlay.NetworkSpec{Name: name, Subnets: []overlay.Subnet{
		{Prefix: p, Gateway: p.Addr().Next()}, {Prefix: netip.MustParsePrefix("fd00::/64"), Gateway: netip.MustParseAddr("fd00::1")},
	}}}}
}

func ips(all ...string) (out []netip.Addr) {
	for _, s := range all {
		out = append(out, netip.MustParseAddr(s))
	}
	return out
}

func claim(id, owner, workload string, at []netip.Addr, aliases ...string) *overlay.Claim {
	return &overlay.Claim{Record: overlay.Record{
		Endpoint: overlay.EndpointID(id), Owner: overlay.NodeID(owner), Workload: workload, IPs: at, Names: append([]string{workload}, aliases...),
	}}
}

func localEndpoint(id string, n overlay.NetworkID, workload string, at ...string) Endpoint {
	return Endpoint{ID: overlay.EndpointID(id), Network: n, Workload: workload, IPs: ips(at...), Published: true, Namespace: datapath.NS{Path: "/run/netns/" + workload}, ManagedNS: workload}
}

func backend(workload, ip string, used bool) services.Backend {
	return services.Backend{Workload: workload, IPs: ips(ip), Active: used}
}

// testInput returns two networks. Workload "here" is in both, with its default route through blue.
func testInput() Input {
	b, r := network(blue, "blue", "10.1.0.0/24"), network(red, "red", "10.2.0.0/24")
	b.Claims = []*overlay.Claim{
		claim("01", "b2", "remote", ips("10.1.0.9", "fd00::9"), "db", "a.b"),
		claim("02", "a1", "stale", ips("10.1.0.99")), // ignored: this node's endpoints come from Own
		claim("03", "b2", "dup", ips("10.1.0.11")),
		claim("04", "c3", "Dup", ips("10.1.0.12")),
		claim("05", "d4", "dead", ips("10.1.0.13")),
		claim("06", "b2", "left", ips("10.1.0.14")),
		claim("07", "b2", "both", ips("10.1.0.15")),
		claim("08", "d4", "dup", ips("10.1.0.16")),
	}
	b.Claims[5].Record.Health = overlay.HealthLeaving
	b.Services = []*services.Service{
		{Service: overlay.Service{ServiceSpec: overlay.ServiceSpec{
			Name: "web", Mode: overlay.ModeVIP, VIPs: ips("10.1.0.200", "fd00::200"), Ports: []overlay.ServicePort{{Name: "http", Proto: "tcp", Port: 80, Target: 8080}, {Proto: "udp", Port: 1, Target: 2}},
		}}, Backends: []services.Backend{backend("w1", "10.1.0.21", true), backend("w1", "10.1.0.22", true), backend("w3", "10.1.0.23", false)}},
		{Service: overlay.Service{ServiceSpec: overlay.ServiceSpec{
			Name: "RR", Mode: overlay.ModeDNSRR, Ports: []overlay.ServicePort{{Name: "Http", Proto: "tcp", Port: 80, Target: 8080}},
		}}, Backends: []services.Backend{backend("w1", "10.1.0.21", true), backend("w1", "10.1.0.22", true), backend("w4", "10.1.0.24", true), backend("w3", "10.1.0.23", false)}},
		{Service: overlay.Service{ServiceSpec: overlay.ServiceSpec{Name: "down", Mode: overlay.ModeDNSRR}}, Backends: []services.Backend{backend("w3", "10.1.0.23", false)}},
	}
	r.Claims = []*overlay.Claim{claim("17", "b2", "both", ips("10.2.0.15")), claim("18", "b2", "redhost", ips("10.2.0.16")), claim("19", "b2", "dead", ips("10.2.0.17"))}
	return Input{
		Self: self, Networks: []Network{r, b}, Excluded: map[overlay.NodeID]bool{"d4": true},
		Local: []Endpoint{localEndpoint("91", red, "here", "10.2.0.5"), localEndpoint("92", blue, "here", "10.1.0.5", "fd00::5"), localEndpoint("93", red, "redOnly", "10.2.0.6")},
	}
}

func strs[T fmt.Stringer](all []T) string {
	var s []string
	for _, a := range all {
		s = append(s, a.String())
	}
	slices.Sort(s)
	return strings.Join(s, " ")
}

func TestForwardLookup(t *testing.T) {
	table := (*Table)(nil).Next(testInput())
	here, redOnly := table.Client(blue, netip.MustParseAddr("fd00::5")), table.Client(red, netip.MustParseAddr("10.2.0.6"))
	for _, tc := range []struct {
		desc, name, want string
		known            bool
		client           *Client
	}{
		{"a remote workload", "remote", "10.1.0.9 fd00::9", true, here},
		{"its alias", "db", "10.1.0.9 fd00::9", true, here},
		{"an alias with a dot", "a.b", "10.1.0.9 fd00::9", true, here},
		{"with its network", "remote.blue", "10.1.0.9 fd00::9", true, here},
		{"an alias with a dot, with its network", "a.b.blue", "10.1.0.9 fd00::9", true, here},
		{"with another of the client's networks", "remote.red", "", false, here},
		{"in a network that the client is not in", "remote", "", false, redOnly},
		{"the same, qualified", "remote.blue", "", false, redOnly},
		{"itself", "here", "10.1.0.5 fd00::5", true, here},
		{"itself in the other network", "here.red", "10.2.0.5", true, here},
		{"a stale claim of this node", "stale", "", false, here},
		{"two workloads with one name, and a third on a drained node", "dup", "10.1.0.11 10.1.0.12", true, here},
		{"only on a drained node", "dead", "10.1.0.13", true, here},
		{"the same in its network", "dead.blue", "10.1.0.13", true, here},
		{"a workload that is detaching", "left", "", false, here},
		{"in both networks", "both", "10.1.0.15", true, here},
		{"in both networks, for a client in one", "both", "10.2.0.15", true, redOnly},
		{"in the second network", "redhost", "10.2.0.16", true, here},
		{"a service", "web", "10.1.0.200 fd00::200", true, here},
		{"its backends", "tasks.web", "10.1.0.21 10.1.0.22", true, here},
		{"its backends, qualified", "tasks.web.blue", "10.1.0.21 10.1.0.22", true, here},
		{"a service without a VIP", "rr", "10.1.0.21 10.1.0.22 10.1.0.24", true, here},
		{"a service without an active backend", "down", "", true, here},
		{"unknown name", "nobody", "", false, here},
		{"empty name", "", "", false, here},
	} {
		t.Run(tc.desc, func(t *testing.T) {
			got, known := tc.client.Addrs(tc.name)
			if strs(got) != tc.want || known != tc.known {
				t.Errorf("%q has %q, known %v; want %q, %v", tc.name, strs(got), known, tc.want, tc.known)
			}
		})
	}
}

func TestEmptyNonTerminals(t *testing.T) {
	in := testInput()
	in.Networks[0].Name = "Red.Eu"
	in.Networks[1].Services[0].Name = "web.v2"
	table := (*Table)(nil).Next(in)
	here, redOnly := table.Client(blue, netip.MustParseAddr("10.1.0.5")), table.Client(red, netip.MustParseAddr("10.2.0.6"))
	for name, want := range map[string]bool{
		"b": true, "b.blue": true, "a.b": false, "c": false, "blue": true, "red.eu": true, "eu": true, "d.eu": false, "lue": false, "": false,
		"tasks": false, "v2": true, "_tcp.rr": true, "_tcp.tasks.rr.blue": true, "_udp.web.v2": false, "_udp": false, "_tcp.down": false,
	} {
		if got := here.HasDescendants(name); got != want {
			t.Errorf("%q has descendants: got %v", name, got)
		}
	}
	for _, name := range []string{"b", "blue", "_tcp.rr"} {
		if redOnly.HasDescendants(name) {
			t.Errorf("%q has descendants for a client in another network", name)
		}
	}
}

func TestUnknownSourcesHaveNoClient(t *testing.T) {
	table := (*Table)(nil).Next(testInput())
	for _, s := range []source{{blue, netip.MustParseAddr("10.1.0.9")}, {blue, netip.MustParseAddr("10.2.0.5")}, {"x", netip.MustParseAddr("10.1.0.5")}} {
		if a := table.Client(s.network, s.ip); a != nil {
			t.Errorf("%v is the client %v, want nil", s, a)
		}
	}
	if (*Table)(nil).Client(blue, netip.MustParseAddr("10.1.0.5")) != nil {
		t.Error("a nil table returned a client")
	}
}

func TestZonesFollowDefaultRouteOrder(t *testing.T) {
	in := testInput()
	in.Local[0].Priority = 1 // red
	in.Networks[0].Internal = true
	if got := (*Table)(nil).Next(in).Client(blue, netip.MustParseAddr("10.1.0.5")).Zones()[0].Name; got != "blue" {
		t.Errorf("the first zone is the internal network %s", got)
	}
	in.Networks[0].Internal = false
	table := (*Table)(nil).Next(in)
	if got, _ := table.Client(blue, netip.MustParseAddr("10.1.0.5")).Addrs("both"); strs(got) != "10.2.0.15" {
		t.Errorf("\"both\" resolves to %s, want its address in red", got)
	}
}

func TestReverseLookup(t *testing.T) {
	table := (*Table)(nil).Next(testInput())
	here := table.Client(blue, netip.MustParseAddr("10.1.0.5"))
	for ip, want := range map[string]string{
		"10.1.0.9": "remote.blue.heddle.internal true", "10.1.0.200": "web.blue.heddle.internal true", "10.1.0.77": " true", "10.1.0.13": " true",
		"10.2.0.15": "both.red.heddle.internal true", "192.0.2.1": " false",
	} {
		got, ours := here.Names(netip.MustParseAddr(ip))
		if s := fmt.Sprint(strings.Join(got, ","), " ", ours); s != want {
			t.Errorf("%s is %q, want %q", ip, s, want)
		}
	}
}

func TestRecordOfAndUsedAddrs(t *testing.T) {
	z := (*Table)(nil).Next(testInput()).Zones()[blue]
	for ip, want := range map[string]string{"10.1.0.9": "remote", "10.1.0.5": "here", "10.1.0.77": ""} {
		got := ""
		if r := z.RecordAt(netip.MustParseAddr(ip)); r != nil {
			got = r.Workload
		}
		if taken := slices.Contains(z.UsedAddrs(), netip.MustParseAddr(ip)); got != want || taken != (want != "") {
			t.Errorf("%s: workload %q, taken %v; want %q", ip, got, taken, want)
		}
	}
	if !slices.Contains(z.UsedAddrs(), z.Services()[0].VIPs[0]) {
		t.Error("a service's VIP is not reported as taken")
	}
}

func TestSRVLookup(t *testing.T) {
	table := (*Table)(nil).Next(testInput())
	here := table.Client(blue, netip.MustParseAddr("10.1.0.5"))
	for name, want := range map[string]string{
		"http.tcp.web":       "[{web.blue.heddle.internal 80 [10.1.0.200 fd00::200]}] true",
		"http.tcp.tasks.web": "[{w1.blue.heddle.internal 8080 [10.1.0.21 10.1.0.22]}] true",
		"http.tcp.rr.blue":   "[{w1.blue.heddle.internal 8080 [10.1.0.21 10.1.0.22]} {w4.blue.heddle.internal 8080 [10.1.0.24]}] true",
		"http.udp.web":       "[] true",
		".udp.web":           "[] true",
		"http.tcp.nobody":    "[] false",
	} {
		parts := strings.SplitN(name, ".", 3)
		got, known := here.Ports(parts[0], parts[1], parts[2])
		if s := fmt.Sprint(got, " ", known); s != want {
			t.Errorf("%s is at %s, want %s", name, s, want)
		}
	}
}

// An incrementally updated table equals one built from scratch, and the previous table is not
// modified.
func TestIncrementalUpdateMatchesRebuild(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		workloads := []string{"a", "A", "b", "c.d"}
		claims := map[string]*overlay.Claim{}
		var table *Table
		step := 0
		t.Repeat(map[string]func(*rapid.T){"change": func(t *rapid.T) {
			step++
			for range rapid.IntRange(0, 3).Draw(t, "changes") {
				id, owner := rapid.SampledFrom([]string{"1", "2", "3"}).Draw(t, "id"), rapid.SampledFrom([]string{"a1", "b2", "c3"}).Draw(t, "owner")
				if rapid.Bool().Draw(t, "gone") {
					delete(claims, id+owner)
					continue
				}
				c := claim(id, owner, rapid.SampledFrom(workloads).Draw(t, "workload"), ips(fmt.Sprintf("10.1.0.%d", rapid.IntRange(10, 15).Draw(t, "ip"))), "alias")
				if rapid.Bool().Draw(t, "leaving") {
					c.Record.Health = overlay.HealthLeaving
				}
				claims[id+owner] = c
			}
			in := Input{Self: self, Local: []Endpoint{localEndpoint("92", blue, "here", "10.1.0.5")}, Networks: []Network{network(blue, "blue", "10.1.0.0/24")}}
			if rapid.Bool().Draw(t, "another") {
				in.Local = append(in.Local, localEndpoint("93", blue, rapid.SampledFrom(workloads).Draw(t, "stale"), "10.1.0.6"))
			}
			for _, c := range claims {
				in.Networks[0].Claims = append(in.Networks[0].Claims, c)
			}
			slices.SortFunc(in.Networks[0].Claims, overlay.CompareClaims)
			before, was := table, ""
			if before != nil {
				was = dumpLookups(before)
			}
			table = table.Next(in)
			if got, want := dumpLookups(table), dumpLookups((*Table)(nil).Next(in)); got != want {
				t.Fatalf("step %d: got\n%s, want\n%s", step, got, want)
			}
			if before != nil && dumpLookups(before) != was {
				t.Fatalf("step %d modified the previous table", step)
			}
		}})
	})
}

// dumpLookups returns the results of all relevant lookups in a table.
func dumpLookups(t *Table) string {
	a := t.Client(blue, netip.MustParseAddr("10.1.0.5"))
	s := ""
	for _, name := range []string{"a", "b", "c.d", "alias", "here"} {
		got, known := a.Addrs(name)
		s += fmt.Sprintln(name, strs(got), known)
	}
	s += fmt.Sprintln(a.HasDescendants("d"))
	for i := range 20 {
		got, _ := a.Names(netip.AddrFrom4([4]byte{10, 1, 0, byte(i)}))
		slices.Sort(got)
		s += fmt.Sprintln(i, got)
	}
	return s
}

// BenchmarkNext measures an update of one record among 10,000.
func BenchmarkNext(b *testing.B) {
	in := Input{Self: self, Local: []Endpoint{localEndpoint("92", blue, "here", "10.1.0.5")}, Networks: []Network{network(blue, "blue", "10.0.0.0/8")}}
	for i := range 10000 {
		ip := netip.AddrFrom4([4]byte{10, 2, byte(i >> 8), byte(i)})
		in.Networks[0].Claims = append(in.Networks[0].Claims, claim(fmt.Sprintf("%05d", i), "b2", fmt.Sprintf("w%d", i), []netip.Addr{ip}))
	}
	table := (*Table)(nil).Next(in)
	claims := in.Networks[0].Claims
	for i := 0; b.Loop(); i++ {
		in.Networks[0].Claims = slices.Clone(claims)
		c := *claims[i%len(claims)]
		in.Networks[0].Claims[i%len(claims)] = &c
		claims = in.Networks[0].Claims
		table = table.Next(in)
	}
}

// A workload uses the first heddle gateway among its networks, or a loopback address if there is
// none.
func TestResolverAddresses(t *testing.T) {
	in := testInput()
	in.Networks[1].Driver, in.Networks[1].Options = overlay.DriverMacvlan, map[string]string{"parent": "eth0"} // blue
	lone, host := localEndpoint("94", blue, "lone", "10.1.0.7"), localEndpoint("95", blue, "host", "10.1.0.8")
	host.Host = true
	in.Local = append(in.Local, lone, host)
	table := (*Table)(nil).Next(in)
	for _, tt := range []struct {
		at       string
		want     string
		loopback bool
	}{{"10.1.0.5", "10.2.0.1 fd00::1", false}, {"10.1.0.7", "127.0.0.12", true}, {"10.1.0.8", "127.0.0.12", false}} {
		a := table.Client(blue, netip.MustParseAddr(tt.at))
		if got := strs(a.Servers()); got != tt.want || a.UsesLoopback() != tt.loopback {
			t.Errorf("%s uses servers %s, loopback %v; want %s, %v", tt.at, got, a.UsesLoopback(), tt.want, tt.loopback)
		}
	}
}

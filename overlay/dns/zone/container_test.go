package zone

import (
	"cmp"
	"net/netip"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/observed"
	"github.com/heddle-net/heddle/overlay/services"
)

// oneName is an engine's resolver in which db has the given addresses.
type oneName []netip.Addr

func (oneName) Name(netip.Addr) string { return "" }

func (o oneName) Addrs(name string) []netip.Addr {
	if name == "db" || name == "db.blog" || name == "db.shop" || name == "db.blog_default" {
		return o
	}
	return nil
}

func TestNameOnBridgeAndInNetwork(t *testing.T) {
	const neighbor, twin, remote, vip = "172.18.0.3", "10.1.0.3", "10.1.0.9", "10.1.0.200"
	for name, tt := range map[string]struct {
		bridge, remoteProject                    string
		replica, service, link, podman, conflict bool
		want                                     []netip.Addr
	}{
		"bridge first":       {want: ips(neighbor), conflict: true},
		"bridge last":        {bridge: "shop", want: ips(remote), conflict: true},
		"link":               {bridge: "shop", link: true, want: ips(neighbor), conflict: true},
		"replicas":           {replica: true, remoteProject: "blog", want: ips(twin, remote)},
		"another project":    {replica: true, remoteProject: "wiki", want: ips(neighbor), conflict: true},
		"own service":        {replica: true, service: true, want: ips(vip)},
		"stranger's service": {service: true, want: ips(neighbor), conflict: true},
		"Podman":             {podman: true, want: ips(remote, neighbor), conflict: true},
		"Podman's replicas":  {podman: true, replica: true, want: ips(twin, remote)},
	} {
		t.Run(name, func(t *testing.T) {
			onBoth := func(workload, ip, bridgeIP string) Endpoint {
				bridge := observed.EngineNetwork{Name: cmp.Or(tt.bridge, "blog"), Addrs: ips(bridgeIP)}
				if tt.link {
					bridge.Links = map[string]string{"db": "pg"}
				}
				e := localEndpoint(workload, blue, workload, ip)
				e.Labels = map[string]string{composelabel.Project: "blog"}
				e.Observed.Engine = observed.NewEngine([]observed.EngineNetwork{bridge, {Name: "proxy", Addrs: e.IPs}})
				return e
			}
			app, pg := onBoth("app", "10.1.0.2", "172.18.0.2"), onBoth("pg", twin, neighbor)
			n := network(blue, "proxy", "10.1.0.0/24")
			n.Claims = []*overlay.Claim{claim("01", "b2", "far", ips(remote), "db")}
			n.Claims[0].Record.Labels = map[string]string{composelabel.Project: tt.remoteProject}

			backends := []services.Backend{backend("far", remote, true)}
			if tt.replica {
				pg.Aliases = []string{"db"}
				backends = append(backends, backend("pg", twin, true))
			}
			if tt.service {
				spec := overlay.ServiceSpec{Name: "db", Mode: overlay.ModeVIP, VIPs: ips(vip)}
				n.Services = []*services.Service{{Service: overlay.Service{ServiceSpec: spec}, Backends: backends}}
			}

			table := new(Table).Next(Input{Self: self, Networks: []Network{n}, Local: []Endpoint{app, pg}})
			c := Container{
				Client:     table.ClientIn(app.Namespace),
				Interfaces: [][]netip.Prefix{{netip.MustParsePrefix("10.1.0.2/24")}, {netip.MustParsePrefix("172.18.0.2/16")}},
				Resolver:   oneName(ips(neighbor)),
				Podman:     tt.podman,
			}
			if got := slices.SortedFunc(slices.Values(c.Resolve("db")), netip.Addr.Compare); !slices.Equal(got, tt.want) {
				t.Errorf("got %v, want %v", got, tt.want)
			}
			if got := c.Conflicts(nil); (len(got) > 0) != tt.conflict {
				t.Errorf("got the conflicts %v", got)
			}
		})
	}
}

func TestEngineOrdersHeddlesNetworks(t *testing.T) {
	b, r := network(blue, "blue", "10.1.0.0/24"), network(red, "red", "10.2.0.0/24")
	b.Claims = []*overlay.Claim{claim("01", "b2", "one", ips("10.1.0.9"), "db")}
	r.Claims = []*overlay.Claim{claim("02", "b2", "two", ips("10.2.0.9"), "db")}
	local := []Endpoint{localEndpoint("03", blue, "app", "10.1.0.2"), localEndpoint("04", red, "app", "10.2.0.2")}
	local[0].Observed.Engine = observed.NewEngine([]observed.EngineNetwork{
		{Name: "blue", Addrs: local[0].IPs}, {Name: "red", Addrs: local[1].IPs, Priority: 1},
	})

	client := new(Table).Next(Input{Self: self, Networks: []Network{b, r}, Local: local}).ClientIn(local[0].Namespace)
	if got, _ := client.Addrs("db"); !slices.Equal(got, ips("10.2.0.9")) {
		t.Errorf("got %v, want the address in red", got)
	}
	want := []Conflict{{Name: "db", Winner: "red", Loser: "blue"}}
	if got := (Container{Client: client}).Conflicts(nil); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

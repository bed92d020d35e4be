package containerengine

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

const (
	blue     = overlay.NetworkID("b1000000000000000000000000000000")
	green    = overlay.NetworkID("92000000000000000000000000000000")
	dockerID = "0123456789abcdef" // the ID of a network created through Docker
)

func ipv4Network(id overlay.NetworkID, name, subnet string) overlay.Network {
	p := netip.MustParsePrefix(subnet)
	return overlay.Network{ID: id, NetworkSpec: overlay.NetworkSpec{Name: name, Driver: overlay.DriverOverlay, IPv4: true, Subnets: []overlay.Subnet{{Prefix: p, Gateway: p.Addr().Next()}}}}
}

// viaDocker marks a network as created through Docker, on this or another host.
func viaDocker(n overlay.Network) overlay.Network {
	n.Labels = map[string]string{docker.LabelNetwork: dockerID}
	return n
}

// mirrorOf returns an engine network that maps to a heddle network.
func mirrorOf(id string, name string, target overlay.NetworkID) Network {
	return Network{ID: id, Name: name, Driver: Driver, Options: map[string]string{docker.OptionID: string(target)}}
}

func bridge(id, name string) Network { return Network{ID: id, Name: name, Driver: "bridge"} }

func TestDecide(t *testing.T) {
	ipv6Only := ipv4Network(blue, "six", "10.1.0.0/24")
	ipv6Only.IPv4 = false
	unnamed := viaDocker(ipv4Network(blue, ProvisionalName(dockerID), "10.1.0.0/24"))
	unnamed.Labels[docker.LabelAutoSubnets] = "10.1.0.0/24"
	encrypted := unnamed
	encrypted.Encrypted = true
	created := Network{ID: dockerID, Name: "app", Driver: Driver}
	for _, tt := range []struct {
		name       string
		cluster    []overlay.Network
		engine     []Network
		containers []Container
		ipv6Only   bool
		want       string // the steps, in the order of the fields of Steps
		problem    string
	}{
		{name: "no networks"},
		{name: "a new network", cluster: []overlay.Network{ipv4Network(blue, "blue", "10.1.0.0/24")}, engine: []Network{bridge("1", "bridge")}, want: "create blue"},
		{name: "already in the engine", cluster: []overlay.Network{ipv4Network(blue, "blue", "10.1.0.0/24")}, engine: []Network{mirrorOf("1", "blue", blue)}},
		{name: "removed from the cluster", engine: []Network{mirrorOf("1", "blue", blue), bridge("2", "bridge")}, want: "gone blue"},
		{name: "recreated with the same name", cluster: []overlay.Network{ipv4Network(green, "blue", "10.1.0.0/24")}, engine: []Network{mirrorOf("1", "blue", blue)}, want: "gone blue"},
		{name: "created here, unnamed", cluster: []overlay.Network{unnamed}, engine: []Network{created}, want: "name app"},
		{name: "created elsewhere, unnamed", cluster: []overlay.Network{unnamed}},
		{name: "created here, named", cluster: []overlay.Network{viaDocker(ipv4Network(blue, "app", "10.1.0.0/24"))}, engine: []Network{created}},
		{name: "created elsewhere, named", cluster: []overlay.Network{viaDocker(ipv4Network(blue, "app", "10.1.0.0/24"))}, want: "create app"},
		{name: "created here, then removed", engine: []Network{created}, want: "gone app"},
		{
			name: "created on two hosts with the same name", cluster: []overlay.Network{unnamed, ipv4Network(green, "app", "10.2.0.0/24")}, engine: []Network{created},
			containers: []Container{{Networks: []NetworkAttachment{{NetworkID: dockerID}}}}, want: "replace app",
		},
		{
			name: "created on two hosts with the same name, with a running container", cluster: []overlay.Network{unnamed, ipv4Network(green, "app", "10.2.0.0/24")}, engine: []Network{created},
			containers: []Container{{Running: true, Networks: []NetworkAttachment{{NetworkID: dockerID}}}}, problem: "app already exists in the cluster",
		},
		{name: "created again with other settings", cluster: []overlay.Network{encrypted, ipv4Network(green, "app", "10.2.0.0/24")}, engine: []Network{created}, problem: "(encrypted: true instead of false)"},
		{name: "invalid name", cluster: []overlay.Network{unnamed}, engine: []Network{{ID: dockerID, Name: strings.Repeat("x", 64), Driver: Driver}}, problem: "at most 63"},
		{name: "renamed", cluster: []overlay.Network{ipv4Network(blue, "azure", "10.1.0.0/24")}, engine: []Network{mirrorOf("1", "blue", blue)}, want: "create azure"},
		{name: "renamed, with both names in the engine", cluster: []overlay.Network{ipv4Network(blue, "azure", "10.1.0.0/24")}, engine: []Network{mirrorOf("1", "blue", blue), mirrorOf("2", "azure", blue)}, want: "old blue"},
		{
			name: "renamed, and used by a container", cluster: []overlay.Network{ipv4Network(blue, "azure", "10.1.0.0/24")}, engine: []Network{mirrorOf("1", "blue", blue), mirrorOf("2", "azure", blue)},
			containers: []Container{{Networks: []NetworkAttachment{{NetworkID: "1"}}}},
		},
		{
			name: "renamed, and used by a container that was never started", cluster: []overlay.Network{ipv4Network(blue, "azure", "10.1.0.0/24")}, engine: []Network{mirrorOf("1", "blue", blue), mirrorOf("2", "azure", blue)},
			containers: []Container{{Networks: []NetworkAttachment{{Network: "blue"}}}},
		},
		{
			name: "renamed, and used by a container that refers to it by ID", cluster: []overlay.Network{ipv4Network(blue, "azure", "10.1.0.0/24")}, engine: []Network{mirrorOf("1a2b", "blue", blue), mirrorOf("2", "azure", blue)},
			containers: []Container{{Networks: []NetworkAttachment{{Network: "1a"}}}},
		},
		{
			name: "renamed, and a container uses another network with the old name", cluster: []overlay.Network{ipv4Network(blue, "azure", "10.1.0.0/24")}, engine: []Network{mirrorOf("1", "blue", blue), mirrorOf("2", "azure", blue)},
			containers: []Container{{Networks: []NetworkAttachment{{Network: "blue", NetworkID: "7"}}}}, want: "old blue",
		},
		{name: "a name that is taken", cluster: []overlay.Network{ipv4Network(blue, "app", "10.1.0.0/24")}, engine: []Network{bridge("1234567890abcdef", "app")}, problem: "(driver bridge); rename the heddle network with `heddle network update app --name NAME`, or remove the other with `docker network rm 1234567890ab`"},
		{name: "subnet overlaps an engine network", cluster: []overlay.Network{ipv4Network(blue, "app", "172.17.5.0/24")}, engine: []Network{bridge("1", "bridge")}, want: "create app"},
		{name: "IPv6-only", cluster: []overlay.Network{ipv6Only}, ipv6Only: true, want: "create six"},
		{name: "IPv6-only, unsupported by the engine", cluster: []overlay.Network{ipv6Only}},
		{name: "two networks with the same subnet", cluster: []overlay.Network{ipv4Network(blue, "blue", "10.1.0.0/24"), ipv4Network(green, "green", "10.1.0.0/24")}, engine: []Network{mirrorOf("1", "blue", blue)}, want: "create green"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			cluster := map[overlay.NetworkID]overlay.Network{}
			for _, n := range tt.cluster {
				cluster[n.ID] = n
			}
			s := Decide(cluster, tt.engine, tt.containers, tt.ipv6Only)
			var got []string
			for _, id := range slices.Sorted(maps.Keys(s.Name)) {
				got = append(got, "name "+s.Name[id].Name)
			}
			for _, n := range s.Create {
				got = append(got, "create "+n.Name)
			}
			for _, n := range s.Deleted {
				got = append(got, "gone "+n.Name)
			}
			for _, n := range s.Renamed {
				got = append(got, "old "+n.Name)
			}
			for _, c := range s.Duplicates {
				got = append(got, "replace "+c.Engine.Name)
			}
			for _, c := range s.Conflicts {
				s.Problems = append(s.Problems, c.Error())
			}
			if strings.Join(got, ", ") != tt.want {
				t.Errorf("steps are %q, want %q", got, tt.want)
			}
			if problemText := strings.Join(s.Problems, "\n"); (tt.problem == "") != (problemText == "") || !strings.Contains(problemText, tt.problem) || len(s.Problems) > 1 {
				t.Errorf("problems are %q, want %q", problemText, tt.problem)
			}
		})
	}
}

func TestDescribe(t *testing.T) {
	endpoint := func(id, name, info string) overlay.Endpoint {
		return overlay.Endpoint{ID: overlay.EndpointID(id), Name: name, Labels: map[string]string{docker.LabelEndpoint: info}}
	}
	local := []overlay.Endpoint{endpoint("e1", "docker-d1", "d1"), endpoint("e2", "web", "d2"), endpoint("e3", "docker-d3", "d3"), {ID: "e4", Name: "web"}}
	infos := map[string]endpointInfo{"d1": {container: "c1", aliases: []string{"shop", "web", "c1", "not a name"}}, "d2": {container: "c1"}}
	long := strings.Repeat("x", 300)
	containers := []Container{{ID: "c1", Name: "web", Labels: map[string]string{composelabel.Service: "front", LabelService: "store", "long": long}}, {ID: "c2", Name: "other"}}
	all, problems := describe(containers, infos, local, nil)
	if len(problems) > 0 {
		t.Errorf("problems are %q", problems)
	}
	if len(all) != 1 || all[0].Name != "web" || len(all[0].Endpoints) != 2 {
		t.Fatalf("descriptions are %+v", all)
	}
	want := "{[c1 front shop] map[com.docker.compose.service:front docker.endpoint:d1 heddle.service:store] store}"
	if got := fmt.Sprint(all[0].Endpoints["e1"]); got != want {
		t.Errorf("e1 is %s, want %s", got, want)
	}
	if err := all[0].Validate(); err != nil {
		t.Error(err)
	}
	many := map[string]string{"tier": "front"}
	for i := range 100 {
		many[fmt.Sprint("org.example.", i)] = long[:100]
	}
	if got := workloadLabels(many, "d1"); got["tier"] != "front" || len(got) < 10 || len(got) > 25 {
		t.Errorf("got %d labels, want 10 to 25 including tier: %v", len(got), got)
	}
	for i := range local {
		if desc, ours := all[0].Endpoints[local[i].ID]; ours {
			local[i].Name, local[i].Aliases, local[i].Labels, local[i].Service = all[0].Name, desc.Aliases, desc.Labels, desc.Service
		}
	}
	if again, _ := describe(containers, infos, local, nil); len(again) != 0 {
		t.Errorf("got updates for unchanged containers: %+v", again)
	}
}

// Container names and aliases that are too long for DNS or for a workload name are shortened.
func TestDescribeLongNames(t *testing.T) {
	x := strings.Repeat("x", 70)
	const short = "-c71bd109" // hash suffix for x
	dotted := strings.Repeat("kafka.", 12) + "example"
	for _, tt := range []struct {
		name    string
		aliases []string
		want    string // workload, aliases
		problem string
	}{
		{"web", []string{dotted}, "web [" + dotted + "]", ""},
		{x, []string{"shop"}, x[:54] + short + " [shop]", "container " + x + " resolves as " + x[:54] + short + ", not as " + x},
		{"web", []string{x, x + ".example"}, "web [" + x[:54] + short + " " + x[:54] + short + ".example]", "as " + x[:54] + short + ".example, not as " + x + ".example"},
		{dotted, nil, overlay.ShortName(dotted) + " [" + dotted + "]", ""},
	} {
		local := []overlay.Endpoint{{ID: "e1", Name: "docker-d1", Labels: map[string]string{docker.LabelEndpoint: "d1"}}, {ID: "e2", Name: "docker-d2", Labels: map[string]string{docker.LabelEndpoint: "d2"}}}
		info := endpointInfo{container: "c1", aliases: tt.aliases}
		all, problems := describe([]Container{{ID: "c1", Name: tt.name}}, map[string]endpointInfo{"d1": info, "d2": info}, local, nil)
		if len(all) != 1 || all[0].Validate() != nil {
			t.Errorf("%s: got descriptions %v", tt.name, all)
			continue
		}
		if got := fmt.Sprint(all[0].Name, " ", all[0].Endpoints["e2"].Aliases); got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.name, got, tt.want)
		}
		if problemText := strings.Join(problems, "\n"); (problemText == "") != (tt.problem == "") || !strings.Contains(problemText, tt.problem) {
			t.Errorf("%s: got problems %s, want %q", tt.name, problemText, tt.problem)
		}
	}
}

package zone

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/observed"
	"github.com/heddle-net/heddle/overlay/services"
)

// startingClient returns a client that is announced in red, and starts in blue.
func startingClient(isReported, awaitsPeers bool, service string, aliases ...string) *Client {
	b, r := network(blue, "blue", "10.1.0.0/24"), network(red, "red", "10.2.0.0/24")
	b.Claims = []*overlay.Claim{claim("01", "b2", "far", ips("10.1.0.9"), "db", "cache")}
	b.Services = []*services.Service{{Service: overlay.Service{ServiceSpec: overlay.ServiceSpec{Name: service}}}}

	inBlue, inRed := localEndpoint("02", blue, "member", "10.1.0.2"), localEndpoint("03", red, "member", "10.2.0.2")
	inBlue.Aliases, inBlue.AwaitsPeers = aliases, awaitsPeers
	inBlue.EngineOwned, inRed.Aliases = true, []string{"settled"}
	if isReported {
		inBlue.Observed.Engine = observed.NewEngine([]observed.EngineNetwork{{Name: "blue", Addrs: inBlue.IPs}})
	}
	return new(Table).Next(Input{Self: self, Networks: []Network{b, r}, Local: []Endpoint{inBlue, inRed}}).ClientIn(inBlue.Namespace)
}

func TestIsUnannounced(t *testing.T) {
	for name, want := range map[string]bool{
		"db": true, "db.blue": true, "only.mine": true, "member": true,
		"member.red": false, "settled": false, "db.red": false,
		"cache": false, "far": false, "unknown": false, "example.com": false,
		"web": false, "tasks.web": false,
	} {
		aliases := []string{"DB", "only.mine", "web"}
		if got := startingClient(true, true, "web", aliases...).IsUnannounced(name); got != want {
			t.Errorf("%s: got %v, want %v", name, got, want)
		}
		if startingClient(true, false, "web", aliases...).IsUnannounced(name) {
			t.Errorf("%s is unannounced without a peer to wait for", name)
		}
	}
}

func TestIsUnannouncedByEngine(t *testing.T) {
	for name, c := range map[string]struct {
		service           string
		isReported, alone bool
		engine            []netip.Addr
		want              bool
	}{
		"own alias":                 {engine: ips("10.1.0.3", "10.1.0.2"), want: true},
		"own alias on a bridge too": {engine: ips("172.18.0.2"), want: true},
		"own alias, announced":      {engine: ips("10.2.0.2")},
		"a neighbor's alias":        {engine: ips("10.1.0.3")},
		"another host's alias":      {},
		"a service's name":          {engine: ips("10.1.0.2"), service: "db"},
		"no reachable peer":         {engine: ips("10.1.0.2"), alone: true},
		"only on a bridge":          {isReported: true, engine: ips("172.18.0.2")},
	} {
		container := Container{Client: startingClient(c.isReported, !c.alone, c.service), Resolver: oneName(c.engine)}
		for _, prefix := range []string{"10.1.0.2/24", "10.2.0.2/24", "172.18.0.2/16"} {
			container.Interfaces = append(container.Interfaces, []netip.Prefix{netip.MustParsePrefix(prefix)})
		}
		if got := container.IsUnannouncedByEngine("db"); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

package zone

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/observed"
)

// A project moves to two hosts, and its container on the first is only on its bridge so far.
func TestSameComposeServiceElsewhereIsNoConflict(t *testing.T) {
	for _, c := range []struct {
		project, service string
		conflict         bool
	}{{"blog", "db", false}, {"wiki", "db", true}, {"blog", "cache", true}, {"", "", true}} {
		app := localEndpoint("app", blue, "app", "10.1.0.2")
		app.Observed.Engine = observed.NewEngine([]observed.EngineNetwork{{Name: "blog_default", Addrs: ips("172.18.0.2")}, {Name: "cluster", Addrs: app.IPs}})
		n := network(blue, "cluster", "10.1.0.0/24")
		n.Claims = []*overlay.Claim{claim("01", "b2", "far", ips("10.1.0.9"), "db")}
		n.Claims[0].Record.Labels = map[string]string{composelabel.Project: c.project, composelabel.Service: c.service}

		container := Container{
			Client:     new(Table).Next(Input{Self: self, Networks: []Network{n}, Local: []Endpoint{app}}).ClientIn(app.Namespace),
			Interfaces: [][]netip.Prefix{{netip.MustParsePrefix("10.1.0.2/24")}, {netip.MustParsePrefix("172.18.0.2/16")}},
			Resolver:   oneName(ips("172.18.0.3")),
		}
		if got := container.Conflicts(nil); (len(got) > 0) != c.conflict {
			t.Errorf("%+v: got the conflicts %v", c, got)
		}
	}
}

package zone

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// A name resolves to its best containers, whether they are local or remote. Each case changes the
// table of the one before.
func TestNameKeepsItsLastAnswer(t *testing.T) {
	sorted := func(all []netip.Addr) []netip.Addr { return slices.SortedFunc(slices.Values(all), netip.Addr.Compare) }
	var table *Table
	for _, c := range []struct{ local, remote, alias, tasks string }{
		{"", "healthy", "[10.1.0.2 10.1.0.3]", "[10.1.0.2 10.1.0.3]"},
		{health.ContainerUnknown, "healthy", "[10.1.0.3]", "[10.1.0.3]"},
		{"", health.ContainerUnhealthy, "[10.1.0.2]", "[10.1.0.2]"},
		{health.ContainerStarting, health.ContainerUnhealthy, "[10.1.0.2 10.1.0.3]", "[10.1.0.2 10.1.0.3]"},
		{health.ContainerStopping, health.ContainerStarting, "[10.1.0.3]", "[10.1.0.3]"},
		{health.ContainerStopping, health.ContainerStopping, "[10.1.0.2 10.1.0.3]", "[10.1.0.2 10.1.0.3]"},
		{health.ContainerStopping, overlay.HealthLeaving, "[10.1.0.2]", "[10.1.0.2]"},
		{health.ContainerStopping, overlay.HealthDrained, "[10.1.0.2]", "[10.1.0.2]"},
		{"starting", "unhealthy: refused", "[10.1.0.2 10.1.0.3]", "[]"}, // heddle's own checks
	} {
		local, remote := localEndpoint("01", blue, "one", "10.1.0.2"), claim("02", "b2", "two", ips("10.1.0.3"), "db")
		local.Aliases, local.Health, remote.Record.Health = []string{"db"}, c.local, c.remote
		records := []*overlay.Record{local.record("a1"), new(remote.Record)}
		for _, r := range records {
			r.Service, r.Network = "store", blue
		}

		n := network(blue, "blue", "10.1.0.0/24")
		n.Claims = []*overlay.Claim{remote}
		store := overlay.Service{Network: blue, ServiceSpec: overlay.ServiceSpec{Name: "store"}}
		n.Services = new(services.Finder).Next(services.Input{Services: []overlay.Service{store}, Records: records})
		table = table.Next(Input{Self: "a1", Networks: []Network{n}, Local: []Endpoint{local}})

		for name, want := range map[string]string{"db": c.alias, "tasks.store": c.tasks, "one": "[10.1.0.2]"} {
			got, _ := table.HostClient(blue).Addrs(name)
			if slices.SortFunc(got, netip.Addr.Compare); fmt.Sprint(got) != want {
				t.Errorf("with %q and %q, %s resolves to %v, want %s", c.local, c.remote, name, got, want)
			}
		}

		member := table.ClientIn(local.Namespace)
		others, _ := table.HostClient(blue).Addrs("db")
		want := slices.Compact(sorted(append(others, local.IPs...)))
		if got, _ := member.Addrs("db"); !slices.Equal(sorted(got), want) {
			t.Errorf("with %q and %q, the member's own alias resolves to %v, want %v", c.local, c.remote, got, want)
		}
		if got, _ := member.Addrs("tasks.store"); fmt.Sprint(sorted(got)) != c.tasks {
			t.Errorf("with %q and %q, the member's service resolves to %v, want %s", c.local, c.remote, got, c.tasks)
		}
	}
}

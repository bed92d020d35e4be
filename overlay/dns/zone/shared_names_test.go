package zone

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services/health"
)

func clientBeside(local Endpoint, remote ...*overlay.Claim) *Client {
	n := network(blue, "blue", "10.1.0.0/24")
	n.Subnets = append(n.Subnets, overlay.Subnet{Prefix: netip.MustParsePrefix("fd00::/64")})
	n.Claims = remote
	var table *Table
	return table.Next(Input{Self: "a1", Networks: []Network{n}, Local: []Endpoint{local}}).ClientIn(local.Namespace)
}

func TestStandbyDoesNotFindItself(t *testing.T) {
	standby := health.Lifecycle{Health: health.ContainerUnhealthy}.Combine("", health.Strict).String()
	for _, c := range []struct {
		name, mode, own, other string
		findsItself            bool
	}{
		{"db", "strict", standby, "healthy", false},
		{"db", "strict", health.ContainerUnknown, "healthy", false},
		{"db", "strict", standby, standby, true},
		{"db", "strict", "healthy", "healthy", true},
		{"db", "true", health.ContainerUnhealthy, "healthy", true},
		{"db", "true", health.ContainerUnknown, "healthy", true},
		{"p-db-1", "strict", standby, "healthy", true},
	} {
		local, remote := localEndpoint("01", blue, "p-db-1", "10.1.0.2"), claim("02", "b2", "p-db-1", ips("10.1.0.3"), "db")
		local.Aliases, local.Labels = []string{"db"}, map[string]string{health.LabelLifecycle: c.mode}
		local.Health, remote.Record.Health = c.own, c.other

		got, _ := clientBeside(local, remote).Addrs(c.name)
		if overlap(got, local.IPs) != c.findsItself || !overlap(got, remote.Record.IPs) {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

func TestReverseNamesAreUnique(t *testing.T) {
	local := localEndpoint("01", blue, "mq", "10.1.0.2")
	local.Aliases = []string{"broker", "00000000000a", "rabbit1"}
	client := clientBeside(local,
		claim("02", "b2", "mq", ips("10.1.0.3"), "broker", "00000000000b"),
		claim("03", "c3", "MQ", ips("10.1.0.4"), "broker"),
		claim("04", "d4", "mq", ips("fd00::5")),
		claim("05", "d4", "web", ips("10.1.0.6"), "broker", "a"))

	for address, want := range map[string]string{
		"10.1.0.2": "rabbit1",
		"10.1.0.3": "00000000000b",
		"10.1.0.4": "10-1-0-4.MQ",
		"fd00::5":  "fd00-0000-0000-0000-0000-0000-0000-0005.mq",
		"10.1.0.6": "web",
	} {
		if got, _ := client.Names(netip.MustParseAddr(address)); !slices.Equal(got, []string{want + ".blue." + Domain}) {
			t.Errorf("%s has the names %q, want %s", address, got, want)
		}
		if got, _ := client.Addrs(strings.ToLower(want) + ".blue"); !slices.Equal(got, ips(address)) {
			t.Errorf("%s resolves to %v, want %s", want, got, address)
		}
	}
	for _, name := range []string{"10-1-0-4", "10-1-0-4.web", "10-1-0-4.example.com", "a-b-c-d.mq"} {
		if got, known := client.Addrs(name); known {
			t.Errorf("%s resolves to %v", name, got)
		}
	}
}

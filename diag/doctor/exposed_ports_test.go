//go:build linux

package doctor

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	"github.com/heddle-net/heddle/overlay"
)

func TestPublicPortsOmitAllowlistsAndOtherProjects(t *testing.T) {
	to := func(at string) []datapath.Backend { return []datapath.Backend{{At: netip.MustParseAddrPort(at)}} }
	anyIPv4, allowlist := netip.IPv4Unspecified(), datapath.AllowFrom{From: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}
	tables := []datapath.PublishedPorts{
		{Services: datapath.PortForwards{Ports: []datapath.PortForward{
			{Proto: "tcp", At: anyIPv4, Port: 8080, To: to("169.254.128.1:8080")},
			{Proto: "tcp", At: anyIPv4, Port: 8081, To: to("169.254.128.1:8081"), Allow: allowlist},
		}}},
		{NS: datapath.NS{Path: "/run/netns/blue"}, Services: datapath.PortForwards{Ports: []datapath.PortForward{
			{Proto: "tcp", Port: 8080, Count: 2, To: to("10.0.0.2:80")},
		}}},
	}
	if got, want := publicPorts(tables, nil), []ruleset.PublishedPort{{Proto: "tcp", Port: 8080, Uplink: 8080, Target: 80}}; !slices.Equal(got, want) {
		t.Errorf("published: got %+v, want %+v", got, want)
	}

	planned := []overlay.Publish{{Proto: "tcp", Port: 8081, Target: 81}, {Proto: "udp", Addr: anyIPv4, Port: 53, Target: 53}}
	if got, want := publicPorts(tables, planned), []ruleset.PublishedPort{{Proto: "udp", Port: 53, Uplink: 53, Target: 53}}; !slices.Equal(got, want) {
		t.Errorf("planned: got %+v, want %+v", got, want)
	}
}

package datapath_test

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
)

func TestFindStaleFlows(t *testing.T) {
	peer := netip.MustParseAddr("192.0.2.2")
	local := datapathtest.Endpoint{N: 1, NS: datapath.NS{Path: "/proc/1/ns/net", Inode: 1}}
	remote, stranger := datapathtest.Endpoint{N: 2, VTEP: peer}, datapathtest.Endpoint{N: 3, VTEP: peer}
	o := datapathtest.Overlay{ID: "n1", VNI: datapathtest.MinVNI, Local: peer.Prev(), Members: []netip.Addr{peer}}

	with := func(endpoints ...datapathtest.Endpoint) datapath.Config {
		o.Endpoints = endpoints
		return o.Publish()
	}
	onGateway := func(c datapath.Config) datapath.Config {
		datapathtest.EditTables(&c, func(p *datapath.PublishedPorts) { p.Ingress.Gateway = true })
		return c
	}
	strangerAt := func(e datapathtest.Endpoint, c datapath.Config) datapath.Config {
		c.Neighbors = slices.DeleteFunc(c.Neighbors, func(n datapath.Neighbor) bool { return n.IP == e.IPv4() })
		c.Neighbors = append(c.Neighbors, datapath.Neighbor{NS: o.NS(), Link: "br0", IP: e.IPv4(), MAC: stranger.MAC()})
		return c
	}

	for name, tt := range map[string]struct {
		have, want datapath.Config
		ip         netip.Addr
		when       string
		departure  datapath.Departure
	}{
		"start":               {have: with(), want: with(local), ip: local.IPv4()},
		"local":               {have: with(local), want: with(), ip: local.IPv6(), when: "after"},
		"remote":              {have: with(remote), want: with(), ip: remote.IPv4()},
		"remote on a gateway": {have: with(remote), want: onGateway(with()), ip: remote.IPv4(), when: "after"},
		"repair":              {have: strangerAt(local, with(local)), want: with(local), ip: local.IPv4()},
		"namespace":           {have: with(local), ip: netip.MustParseAddr("169.254.128.1"), when: "after"},
		"migrated": {
			have: with(local), want: with(datapathtest.Endpoint{N: local.N, VTEP: peer}),
			ip: local.IPv4(), when: "after", departure: datapath.Departure{KeepConnections: true},
		},
		"reassigned": {
			have: with(local), want: strangerAt(local, with(stranger)),
			ip: local.IPv4(), when: "before", departure: datapath.Departure{Inbound: true},
		},
		"reassigned on a gateway": {
			have: with(remote), want: onGateway(strangerAt(remote, with(stranger))),
			ip: remote.IPv4(), when: "before", departure: datapath.Departure{KeepConnections: true},
		},
	} {
		have := datapathtest.StateOf(tt.have)
		before, after := datapath.FindStaleFlows(have, &tt.want, datapath.Diff(have, &tt.want))

		var when string
		var departure datapath.Departure
		for phase, all := range map[string]map[datapath.NS]datapath.StaleFlows{"before": before, "after": after} {
			for _, stale := range all {
				if d, found := stale.Departed[tt.ip]; found {
					when, departure = when+phase, d
				}
			}
		}
		if when != tt.when || departure != tt.departure {
			t.Errorf("%s: got %q %+v, want %q %+v", name, when, departure, tt.when, tt.departure)
		}
	}
}

package datapath_test

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// A peer's roamed endpoint is kept until its session expires or the desired endpoint changes.
func TestDiffOfWireGuardPeers(t *testing.T) {
	at := netip.MustParseAddrPort
	configured, roamed, nowhere := at("192.0.2.2:5379"), at("198.51.100.7:40000"), netip.AddrPort{}
	inner, other := netip.MustParseAddr("fd07::2"), netip.MustParseAddr("fd07::3")
	wg := datapath.Link{NS: datapath.Namespace{Name: "heddle-wg"}.NS(), Name: "heddle0", Owner: "wireguard", Kind: datapath.WireGuard, MTU: 1420}
	peer := datapath.WGPeer{NS: wg.NS, Link: wg.Name, Key: datapath.PublicKey{1}, Owner: wg.Owner, Endpoint: configured, Address: inner}
	for _, tc := range []struct {
		name      string
		is        netip.AddrPort // observed endpoint
		live      bool
		asked     netip.AddrPort // last written; zero if unknown, as after a restart
		want      netip.AddrPort
		address   netip.Addr // observed
		keepalive bool       // observed
		nothing   bool       // expect no operation; otherwise one that sets the endpoint ends
		ends      netip.AddrPort
	}{
		{name: "as configured", is: configured, want: configured, address: inner, nothing: true},
		{name: "as configured, live", is: configured, live: true, asked: configured, want: configured, address: inner, nothing: true},
		{name: "roamed", is: roamed, live: true, asked: configured, want: configured, address: inner, nothing: true},
		{name: "roamed before the start", is: roamed, live: true, want: configured, address: inner, nothing: true},
		{name: "roamed, silent since", is: roamed, asked: configured, want: configured, address: inner, ends: configured},
		{name: "roamed, silent since before the start", is: roamed, want: configured, address: inner, ends: configured},
		{name: "moved, live", is: configured, live: true, asked: configured, want: roamed, address: inner, ends: roamed},
		{name: "moved, silent", is: configured, asked: configured, want: roamed, address: inner, ends: roamed},
		{name: "moved to where it roamed", is: roamed, live: true, asked: configured, want: roamed, address: inner, nothing: true},
		{name: "not known where", is: roamed, want: nowhere, address: inner, nothing: true},
		{name: "no endpoint", is: nowhere, want: configured, address: inner, ends: configured},
		{name: "another address, roamed", is: roamed, live: true, asked: configured, want: configured, address: other, ends: nowhere},
		{name: "another address, silent", is: roamed, want: configured, address: other, ends: configured},
		{name: "keepalive", is: roamed, live: true, asked: configured, want: configured, address: inner, keepalive: true, ends: nowhere},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := datapath.NewState()
			s.Apply(datapath.AddLink{Link: wg})
			s.Apply(datapath.UpLink{Link: wg})
			row := datapath.WGPeerState{WGPeer: peer, Live: tc.live}
			row.Endpoint, row.Address, row.Keepalive = tc.is, tc.address, tc.keepalive
			s.WGPeers[peer.ID()] = row
			if tc.asked.IsValid() {
				s.Asked[peer.ID()] = tc.asked
			}
			p := peer
			p.Endpoint = tc.want
			want := datapath.Config{Links: []datapath.Link{wg}, WGPeers: []datapath.WGPeer{p}}
			ops := datapath.Diff(s, &want)
			if tc.nothing {
				if len(ops) > 0 {
					t.Errorf("%v", ops)
				}
				return
			}
			p.Endpoint = tc.ends
			if len(ops) != 1 || ops[0] != datapath.Op(datapath.SetWGPeer{WGPeer: p}) {
				t.Fatalf("%v, want one that sets %+v", ops, p)
			}
			s.Apply(ops[0])
			if ops := datapath.Diff(s, &want); len(ops) > 0 {
				t.Errorf("still to do: %v", ops)
			}
		})
	}
}

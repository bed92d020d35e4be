package datapath_test

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// A peer's roamed endpoint is kept until its session expires or the desired endpoint changes.
func TestDiffOfWireGuardPeers(t *testing.T) {
	at := netip.MustParseAddrPort
	configured, roamed, none := at("192.0.2.2:5379"), at("198.51.100.7:40000"), netip.AddrPort{}
	inner, other := netip.MustParseAddr("fd07::2"), netip.MustParseAddr("fd07::3")
	wg := datapath.Link{NS: datapath.Namespace{Name: "heddle-wg"}.NS(), Name: "heddle0", Owner: "wireguard", Kind: datapath.WireGuard, MTU: 1420}
	peer := datapath.WGPeer{NS: wg.NS, Link: wg.Name, Key: datapath.PublicKey{1}, Owner: wg.Owner, Endpoint: configured, Address: inner}
	for _, tc := range []struct {
		name         string
		observed     netip.AddrPort // observed endpoint
		live         bool
		written      netip.AddrPort // last written; zero if unknown, as after a restart
		want         netip.AddrPort
		address      netip.Addr // observed
		keepalive    bool       // observed
		roams        bool       // desired
		wantNoOp     bool       // expect no operation; otherwise one that sets wantEndpoint
		wantEndpoint netip.AddrPort
	}{
		{name: "as configured", observed: configured, want: configured, address: inner, wantNoOp: true},
		{name: "as configured, live", observed: configured, live: true, written: configured, want: configured, address: inner, wantNoOp: true},
		{name: "roamed", observed: roamed, live: true, written: configured, want: configured, address: inner, wantNoOp: true},
		{name: "roamed to a port before a restart", observed: at("192.0.2.2:40000"), live: true, want: configured, address: inner, wantNoOp: true},
		{name: "moved since a restart", observed: configured, live: true, want: roamed, address: inner, wantEndpoint: roamed},
		{name: "roamed, session expired", observed: roamed, written: configured, want: configured, address: inner, wantEndpoint: configured},
		{name: "roamed, session expired before a restart", observed: roamed, want: configured, address: inner, wantEndpoint: configured},
		{name: "roamed to a closed relay socket", observed: at("127.0.0.1:40000"), live: true, written: configured, want: configured, address: inner, wantEndpoint: configured},
		{name: "moved, live", observed: configured, live: true, written: configured, want: roamed, address: inner, wantEndpoint: roamed},
		{name: "moved, session expired", observed: configured, written: configured, want: roamed, address: inner, wantEndpoint: roamed},
		{name: "moved to where it roamed", observed: roamed, live: true, written: configured, want: roamed, address: inner, wantNoOp: true},
		{name: "desired endpoint unknown", observed: roamed, want: none, address: inner, wantNoOp: true},
		{name: "changed by another component", observed: roamed, written: roamed, want: configured, address: inner, roams: true, wantNoOp: true},
		{name: "no endpoint", observed: none, want: configured, address: inner, wantEndpoint: configured},
		{name: "allowed IP changed, roamed", observed: roamed, live: true, written: configured, want: configured, address: other, wantEndpoint: none},
		{name: "allowed IP changed, session expired", observed: roamed, want: configured, address: other, wantEndpoint: configured},
		{name: "keepalive", observed: roamed, live: true, written: configured, want: configured, address: inner, keepalive: true, wantEndpoint: none},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := datapath.NewState()
			s.Apply(datapath.AddLink{Link: wg})
			s.Apply(datapath.UpLink{Link: wg})
			row := datapath.WGPeerState{WGPeer: peer, Live: tc.live}
			row.Endpoint, row.Address, row.Keepalive = tc.observed, tc.address, tc.keepalive
			s.WGPeers[peer.ID()] = row
			if tc.written.IsValid() {
				s.WrittenEndpoints[peer.ID()] = tc.written
			}
			p := peer
			p.Endpoint, p.Roams = tc.want, tc.roams
			want := datapath.Config{Links: []datapath.Link{wg}, WGPeers: []datapath.WGPeer{p}}
			ops := datapath.Diff(s, &want)
			if tc.wantNoOp {
				if len(ops) > 0 {
					t.Errorf("%v", ops)
				}
				return
			}
			p.Endpoint = tc.wantEndpoint
			if len(ops) != 1 || ops[0] != datapath.Op(datapath.SetWGPeer{WGPeer: p}) {
				t.Fatalf("Diff = %v, want one operation that sets %+v", ops, p)
			}
			s.Apply(ops[0])
			if ops := datapath.Diff(s, &want); len(ops) > 0 {
				t.Errorf("second Diff = %v, want no operations", ops)
			}
		})
	}
}

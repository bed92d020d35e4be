package datapath_test

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// The reconciler writes an endpoint only when it adds the peer.
func TestDiffOfWireGuardPeers(t *testing.T) {
	at := netip.MustParseAddrPort
	configured, roamed, none := at("192.0.2.2:5379"), at("198.51.100.7:40000"), netip.AddrPort{}
	inner, other := netip.MustParseAddr("fd07::2"), netip.MustParseAddr("fd07::3")
	wg := datapath.Link{NS: datapath.Namespace{Name: "heddle-wg"}.NS(), Name: "heddle0", Owner: "wireguard", Kind: datapath.WireGuard, MTU: 1420}
	peer := datapath.WGPeer{NS: wg.NS, Link: wg.Name, Key: datapath.PublicKey{1}, Owner: wg.Owner, Endpoint: configured, Address: inner}
	s := datapath.NewState()
	s.Apply(datapath.AddLink{Link: wg})
	s.Apply(datapath.UpLink{Link: wg})

	for _, step := range []struct {
		name    string
		change  func()
		written []netip.AddrPort // the endpoint of each operation
	}{
		{"new", func() {}, []netip.AddrPort{configured}},
		{"another endpoint", func() { peer.Endpoint = roamed }, nil},
		{"another allowed IP", func() { peer.Address = other }, []netip.AddrPort{none}},
		{"keepalive", func() { peer.Keepalive = true }, []netip.AddrPort{none}},
		{"unchanged", func() {}, nil},
	} {
		step.change()
		var written []netip.AddrPort
		for _, op := range datapath.Diff(s, &datapath.Config{Links: []datapath.Link{wg}, WGPeers: []datapath.WGPeer{peer}}) {
			written = append(written, op.(datapath.SetWGPeer).Endpoint)
			s.Apply(op)
		}
		if got := s.WGPeers[peer.ID()].Endpoint; got != configured || !slices.Equal(written, step.written) {
			t.Errorf("%s: wrote %v, want %v; the peer is at %v", step.name, written, step.written, got)
		}
	}
}

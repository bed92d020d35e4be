package pair

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

var addr = netip.MustParseAddr

// record describes a node as "ADVERTISED [private=A] [host=NAME] [A...]". A NATed node advertises "nat",
// and has its first further address as its data path.
func record(text string) overlay.NodeRecord {
	words := strings.Fields(text)
	var r overlay.NodeRecord
	for _, word := range words[1:] {
		switch key, value, _ := strings.Cut(word, "="); key {
		case "private":
			r.Private = addr(value)
		case "host":
			r.Host = value
		default:
			r.Addrs = append(r.Addrs, addr(word))
		}
	}

	advertised, dataPath := overlay.RelayedAddr("n"), netip.Addr{}
	if words[0] == "nat" {
		dataPath = r.Addrs[0]
	} else {
		advertised, dataPath = addr(words[0]), addr(words[0])
	}
	r.Control, r.Gossip = netip.AddrPortFrom(advertised, 5377), netip.AddrPortFrom(advertised, 5378)
	if dataPath.Is4() {
		r.DataPath4 = dataPath
	} else {
		r.DataPath6 = dataPath
	}
	return r
}

func TestCandidates(t *testing.T) {
	for _, c := range []struct {
		name, self, peer string
		confined         bool
		needsProbe       bool
		want             string
	}{
		{"LAN", "10.0.0.1", "10.0.0.2", false, false, "10.0.0.2"},
		{"dual-stack LAN", "10.0.0.1 fd00::1", "10.0.0.2 fd00::2", false, false, "10.0.0.2 fd00::2"},
		{"VPN", "100.64.0.1", "100.64.0.2 10.0.0.2", true, false, "100.64.0.2"},
		{"one cloud", "203.0.113.1 private=10.0.0.1", "203.0.113.2 private=10.0.0.2", false, true, "203.0.113.2 10.0.0.2"},
		{"behind the peer's router", "10.0.0.1", "203.0.113.2 private=10.0.0.2", false, true, "10.0.0.2 203.0.113.2"},
		{"in another private network", "192.168.0.1", "203.0.113.2 private=10.0.0.2", false, true, "203.0.113.2 10.0.0.2"},
		{"public host", "203.0.113.1", "203.0.113.2 private=10.0.0.2", false, false, "203.0.113.2"},
		{"same private address", "203.0.113.1 private=10.0.0.1", "203.0.113.2 private=10.0.0.1", false, false, "203.0.113.2"},
		{"loopback and multicast", "10.0.0.1", "203.0.113.2 private=127.0.0.1 224.0.0.1", false, false, "203.0.113.2"},
		{"IPv6 only", "nat 2001:db8::1", "203.0.113.2 2001:db8::2", false, true, "203.0.113.2 2001:db8::2"},
		{"no common family", "203.0.113.1", "nat 2001:db8::2", false, false, ""},
		{"NATed neighbour", "nat 192.168.1.1", "nat 192.168.1.2 2001:db8::2", false, true, "192.168.1.2"},
		{"NATed stranger", "nat 192.168.1.1", "nat 10.0.0.2", false, false, ""},
	} {
		p := Pair{Self: record(c.self), Peer: record(c.peer), Confined: c.confined}
		var got []string
		for _, candidate := range p.Candidates(Resolved{}) {
			got = append(got, candidate.Addr.String())
		}
		if strings.Join(got, " ") != c.want || p.NeedsProbe() != c.needsProbe {
			t.Errorf("%s: got %v and %v, want %s and %v", c.name, got, p.NeedsProbe(), c.want, c.needsProbe)
		}
	}
}

func TestLastAddressOfANameKeepsItsRank(t *testing.T) {
	p := Pair{Self: record("203.0.113.1 private=10.0.0.1"), Peer: record("203.0.113.2 private=10.0.0.2")}
	p.Peer.Host, p.Addr = "home.example", netip.MustParseAddr("203.0.113.9")

	want := p.Candidates(Resolved{Host: []netip.Addr{p.Addr}})
	if got := p.Candidates(Resolved{}); !slices.Equal(got, want) {
		t.Errorf("without DNS, the candidates are %v, want %v", got, want)
	}
}

// Each step probes a peer behind 1:1 NAT at its advertised and its private address.
func TestChoiceOfAddress(t *testing.T) {
	const public, private = "203.0.113.2 and invalid IP", "10.0.0.2 and 203.0.113.2"
	p := Pair{Self: record("203.0.113.1 private=10.0.0.1"), Peer: record("203.0.113.2 private=10.0.0.2")}
	for _, step := range []struct {
		name                string
		advertised, private Result
		want                string // where VXLAN is sent, and from where else it is accepted
	}{
		{"a claim is not a proof", Silent, Silent, public},
		{"no hairpin NAT", Silent, Proven, private},
		{"the daemon is down", Silent, Refused, private},
		{"the daemon is overloaded", Proven, Busy, private},
		{"hairpin NAT", Proven, Proven, "203.0.113.2 and 10.0.0.2"},
		{"only the control port is forwarded", ProvenControl, Proven, private},
		{"the address was reassigned", Silent, Foreign, public},
		{"another site", Proven, Silent, public},
	} {
		all := p.Candidates(Resolved{})
		p.Route = p.WithAddress([]Attempt{{all[0], step.advertised}, {all[1], step.private}})
		r := p.Record()
		if got := fmt.Sprint(r.DataPath(), " and ", r.AltSource); got != step.want || r.Control.Addr() != r.DataPath() {
			t.Fatalf("%s: got %s with the control address %s, want %s", step.name, got, r.Control, step.want)
		}
	}
}

// WireGuard follows every route, but cleartext stays in the network that the operator has chosen.
func TestVXLANFollowsOnlySafeRoutes(t *testing.T) {
	for _, c := range []struct {
		peer, at string
		follows  bool
	}{
		{"10.0.0.2 203.0.113.2", "203.0.113.2", false},
		{"10.0.0.2 192.168.0.2", "192.168.0.2", false},
		{"203.0.113.2 2001:db8::2", "2001:db8::2", false},
		{"203.0.113.2 10.0.0.2", "10.0.0.2", true},
		{"10.0.0.2 host=home.test", "203.0.113.2", true},
	} {
		p := Pair{Self: record("10.0.0.1"), Peer: record(c.peer), Route: Route{Addr: addr(c.at)}}
		moved, use := p.Record().DataPath() == addr(c.at), p.Use()
		if moved != c.follows || use.EncryptedOnly == c.follows || use.Tunnel != addr(c.at) {
			t.Errorf("%s at %s: VXLAN is sent to %s, and the route is %+v", c.peer, c.at, p.Record().DataPath(), use)
		}
	}
}

// The address that a name had stays a candidate while the name does not resolve.
func TestNameOutage(t *testing.T) {
	p := Pair{Self: record("203.0.113.1"), Peer: record("203.0.113.2 host=home.test")}
	all := p.Candidates(Resolved{Host: []netip.Addr{addr("127.0.1.1"), addr("203.0.113.9")}})
	p.Route = p.WithAddress([]Attempt{{all[0], Foreign}, {all[1], Proven}})
	if r := p.Record(); r.DataPath() != addr("203.0.113.9") || r.AltSource.IsValid() {
		t.Errorf("VXLAN uses %s and %s", r.DataPath(), r.AltSource)
	}
	if all = p.Candidates(Resolved{}); len(all) != 2 || all[1].Addr != addr("203.0.113.9") {
		t.Errorf("got %v", all)
	}
}

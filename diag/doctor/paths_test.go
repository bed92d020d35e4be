//go:build linux

package doctor

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

func TestPathFindings(t *testing.T) {
	var got []string
	for _, f := range paths(Cluster{Paths: []overlay.PeerStatus{
		{Name: "lan"},
		{Name: "home", Path: overlay.PeerPath{
			Kind: overlay.PathDirect, Addr: netip.MustParseAddrPort("203.0.113.1:5379"),
			Reason: "hole punching succeeded", RTT: 40 * time.Millisecond,
		}},
		{Name: "office", Path: overlay.PeerPath{Kind: overlay.PathRelayed, Reason: "the direct path failed", RTT: time.Second, Loss: 0.5}},
	}}) {
		got = append(got, string(f.Verdict)+" "+f.Found)
	}
	want := []string{
		string(overlay.Good) + " home: direct to 203.0.113.1:5379 (hole punching succeeded), round trip 40ms, 0% loss",
		string(overlay.Warning) + " office: relayed (the direct path failed), round trip 1s, 50% loss",
	}
	if !slices.Equal(got, want) {
		t.Errorf("findings = %q, want %q", got, want)
	}
}

// A pair with an indirect path gets one finding, and another for a port only if others are open.
func TestIndirectPairFindings(t *testing.T) {
	const silent = "no answer"
	const pair = "no direct path between n1 and n2: relayed through n3"
	blockAll := func(p *Peer) {
		p.DirectErr, p.GossipTCPErr, p.GossipUDPErr, p.PassedSizes = silent, silent, silent, nil
		p.VXLAN = &DataPathProbe{From: "web", To: "db"}
	}
	for _, tt := range []struct {
		name   string
		change func(*Cluster, *Peer)
		want   []string // each finding's verdict and name, and after a "|", a part of its text
	}{
		{"only encrypted networks", func(_ *Cluster, p *Peer) { blockAll(p) }, []string{"warning peers|" + pair}},
		{"an unencrypted network", func(_ *Cluster, p *Peer) {
			blockAll(p)
			p.Networks = append(p.Networks, SharedNetwork{Name: "plain"})
		}, []string{"problem peers|unencrypted networks (plain) do not work between them: repair the path, or"}},
		{"direct, but not for VXLAN", func(_ *Cluster, p *Peer) { p.Path.Kind, p.VXLAN = overlay.PathDirect, nil }, nil},
		{"direct, but not for an unencrypted network", func(_ *Cluster, p *Peer) {
			p.Path.Kind, p.VXLAN, p.Networks = overlay.PathDirect, &DataPathProbe{}, []SharedNetwork{{Name: "plain"}}
		}, []string{"problem peers|the path between n1 and n2 does not carry VXLAN"}},
		{"direct, in another family than the data path's", func(_ *Cluster, p *Peer) {
			p.Path.Kind, p.Path.Addr = overlay.PathDirect, netip.MustParseAddrPort("[2001:db8::2]:5379")
			p.VXLAN, p.PassedSizes, p.MTUProbeErr = nil, nil, "network is unreachable"
		}, nil},
		{"two managers", func(c *Cluster, p *Peer) {
			blockAll(p)
			c.Managers = []string{"n1", "n2", "n3"}
		}, []string{"warning peers|Raft does not use relays"}},
		{"one blocked port", func(_ *Cluster, p *Peer) { p.GossipUDPErr = silent }, []string{"problem port 5378/udp|n2", "warning peers|" + pair}},
		{"a blocked control port", func(_ *Cluster, p *Peer) { p.DirectErr = silent }, []string{"problem port 5377/tcp|n2", "warning peers|" + pair}},
		{"the peer is down", func(_ *Cluster, p *Peer) {
			blockAll(p)
			p.ControlErr, p.Path.Loss = silent, 1
		}, []string{"problem peers|n2 is unreachable", "warning paths|100% loss"}},
		{"behind NAT", func(_ *Cluster, p *Peer) { p.EitherNATed, p.VXLAN, p.PassedSizes = true, nil, nil }, nil},
		{"behind NAT, and cannot connect to the peer", func(_ *Cluster, p *Peer) {
			blockAll(p)
			p.EitherNATed, p.GossipUDPErr = true, ""
		}, []string{"warning peers|" + pair}},
		{"the peer is a relay too", func(c *Cluster, p *Peer) {
			blockAll(p)
			c.Relays = []Relay{{Name: "n2", Err: silent}, {Name: "n3"}}
		}, []string{"warning peers|" + pair}},
		{"a relay in the other family", func(c *Cluster, p *Peer) {
			p.Path = overlay.PeerPath{}
			c.Relays = []Relay{{Name: "n4", Err: silent, OtherFamily: true}, {Name: "n3"}}
		}, nil},
		{"all relays are in the other family", func(c *Cluster, p *Peer) {
			p.Path = overlay.PeerPath{}
			c.Relays = []Relay{{Name: "n4", Err: silent, OtherFamily: true}}
		}, []string{"problem relays|n4"}},
	} {
		r := healthy()
		c, p := r.Cluster, &r.Cluster.Peers[0]
		c.Self = "n1"
		p.Path = overlay.PeerPath{Kind: overlay.PathRelayed, Relay: "n3", EncryptedOnly: true}
		p.Networks = []SharedNetwork{{Name: "sealed", Encrypted: true}}
		tt.change(c, p)
		c.Paths = []overlay.PeerStatus{{Name: p.Name, Path: p.Path}}

		got := slices.DeleteFunc(Findings(r), func(f overlay.Finding) bool { return f.Verdict == overlay.Good })
		if !slices.EqualFunc(got, tt.want, func(f overlay.Finding, want string) bool {
			title, text, _ := strings.Cut(want, "|")
			return string(f.Verdict)+" "+f.Name == title && strings.Contains(f.Found, text)
		}) {
			t.Errorf("%s: got %+v, want %q", tt.name, got, tt.want)
		}
	}
}

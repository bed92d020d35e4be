//go:build linux

package doctor

import (
	"net/netip"
	"slices"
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

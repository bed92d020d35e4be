//go:build linux

package doctor

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/overlay"
)

func TestImpairedPathGetsOneFinding(t *testing.T) {
	losing := func(lost int) *DataPathProbe {
		return &DataPathProbe{Echo: true, Loss: hostinfo.Loss{Lost: lost, Sent: 64}}
	}
	for name, tt := range map[string]struct {
		peer Peer
		want string
	}{
		"slight loss":      {Peer{VXLAN: losing(3), VXLANState: overlay.DataPathWorking}, ""},
		"loss while idle":  {Peer{WireGuard: losing(19)}, "packet loss through WireGuard (19 of 64 probes lost)"},
		"loss while used":  {Peer{VXLAN: losing(19), VXLANState: overlay.DataPathLossy}, "packet loss through VXLAN;"},
		"internal network": {Peer{VXLANState: overlay.DataPathSilent}, "no reply through VXLAN"},
		"blocked port":     {Peer{VXLAN: &DataPathProbe{}, VXLANState: overlay.DataPathSilent}, "no reply through VXLAN"},
	} {
		c := Cluster{Peers: []Peer{tt.peer}}
		var got []string
		for _, f := range append(impairedPaths(c), dataPath(c)...) {
			if f.Verdict != overlay.Good {
				got = append(got, f.Found)
			}
		}
		if len(got) != min(1, len(tt.want)) || !strings.Contains(strings.Join(got, ""), tt.want) {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

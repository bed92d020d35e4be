//go:build linux

package doctor

import (
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestMulticastFindings(t *testing.T) {
	if got := multicast(Workloads{}); len(got) > 0 {
		t.Errorf("findings without multicast: %+v", got)
	}
	for use, fix := range map[MulticastUse]string{
		{Network: "lan", Dropped: 9}:                "heddle network update lan --multicast",
		{Network: "lan", Rate: 1000, Dropped: 9}:    "heddle network update lan --multicast-rate 10000",
		{Network: "lan", Rate: 500_000, Dropped: 9}: "heddle network update lan --multicast-rate 1000000",
		{Network: "lan", Rate: 1000}:                "",
	} {
		got := multicast(Workloads{Multicast: []MulticastUse{use}})
		if len(got) != 1 || got[0].Mend != fix || (got[0].Verdict == overlay.Good) != (fix == "") {
			t.Errorf("%+v: got %+v, want the fix %q", use, got, fix)
		}
	}
}

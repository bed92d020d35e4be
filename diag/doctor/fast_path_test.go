//go:build linux

package doctor

import (
	"errors"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/overlay"
)

func TestFastPath(t *testing.T) {
	for _, c := range []struct {
		path       fastpath.Path
		leftOut    int
		verdict    overlay.Verdict
		found, fix string
	}{
		{fastpath.Path{Stage: fastpath.SecondStage}, 0, overlay.Good, "second stage", ""},
		{fastpath.Path{Stage: fastpath.FirstStage, Reason: errors.New("a firewall")}, 0, overlay.Good, "first stage: a firewall", ""},
		{fastpath.Path{Reason: errors.New("no bpffs; run `mount`")}, 0, overlay.Warning, "slower: no bpffs", "mount"},
		{fastpath.Path{Stage: fastpath.SecondStage}, 7, overlay.Warning, "full: packets for 7 entries", ""},
	} {
		networks := map[datapath.NS]fastpath.Path{{Path: "a"}: c.path, {Path: "b"}: c.path}
		got := fastPath(&fastpath.Status{Host: c.path, Networks: networks, LeftOut: c.leftOut})
		if len(got) != 1 || got[0].Verdict != c.verdict || !strings.Contains(got[0].Found, c.found) || got[0].Mend != c.fix {
			t.Errorf("%v, %d left out: %+v", c.path, c.leftOut, got)
		}
	}
}

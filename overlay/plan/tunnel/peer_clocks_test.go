package tunnel

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// leads holds how many seconds each reachable peer's clock is ahead.
type leads map[overlay.NodeID]int

func (l leads) read(id overlay.NodeID) (Reading, bool) {
	seconds, ok := l[id]
	return NewReading(time.Duration(seconds)*time.Second, start, 0), ok
}

func TestFindSetback(t *testing.T) {
	type round struct {
		silent string // one letter for each peer
		leads  leads
		want   overlay.NodeID
	}
	for name, rounds := range map[string][]round{
		"no clock is ahead": {{"abc", leads{"a": 0, "b": 5, "c": -90}, ""}},
		"two leads": {
			{"ab", leads{"a": 30, "b": 90}, "a"},
			{"ba", leads{"a": 30, "b": 90}, ""},
			{"ab", leads{"a": 30, "b": 90}, ""},
		},
		"a right clock is asked first":       {{"ab", leads{"a": 0, "b": 90}, "b"}},
		"an unreachable peer is asked first": {{"ab", leads{"b": 90}, "b"}},
		"silent one after another": {
			{"a", leads{"a": 30, "b": 90, "c": 600}, "a"},
			{"b", leads{"a": 30, "b": 90, "c": 600}, ""},
			{"c", leads{"b": 90, "c": 600}, ""},
		},
		"a lead that is unknown at first": {
			{"ba", leads{"a": 30}, "a"},
			{"ba", leads{"a": 30}, ""},
			{"ba", leads{"a": 30, "b": 90}, ""},
		},
		"a failed request keeps the reading": {
			{"a", leads{"a": 30}, "a"},
			{"a", leads{}, ""},
			{"a", leads{"a": 30}, ""},
		},
		"drift": {
			{"a", leads{"a": 3}, ""},
			{"a", leads{"a": 7}, ""},
			{"a", leads{"a": 11}, ""},
		},
		"a second snapshot counts once": {
			{"ab", leads{"a": 30, "b": 90}, "a"},
			{"ab", leads{"a": 30, "b": 90}, ""},
			{"ab", leads{"a": 330, "b": 390}, "a"},
			{"ba", leads{"a": 330, "b": 390}, ""},
		},
		"a second snapshot silences another peer": {
			{"a", leads{"a": 30, "b": 0}, "a"},
			{"b", leads{"a": 330, "b": 300}, "b"},
		},
		"a second snapshot without a witness": {
			{"a", leads{"a": 30, "b": 0}, "a"},
			{"b", leads{"b": 300}, "b"},
		},
		"a snapshot after the peer's clock was corrected": {
			{"a", leads{"a": 3600}, "a"},
			{"a", leads{"a": 300}, "a"},
		},
		"a peer returns to a snapshot too": {
			{"a", leads{"a": 0, "b": 0}, ""},
			{"ab", leads{"a": 0, "b": 300}, "b"},
		},
		"a witness returns to a snapshot too": {
			{"ab", leads{"a": 30, "b": 0}, "a"},
			{"ab", leads{"a": 30, "b": 0}, ""},
			{"ab", leads{"a": 30, "b": 300}, "b"},
		},
	} {
		var c PeerClocks
		for i, r := range rounds {
			var silent []overlay.NodeID
			for id := range strings.SplitSeq(r.silent, "") {
				silent = append(silent, overlay.NodeID(id))
			}
			got, found := c.FindSetback(start.Add(time.Duration(i)*maxPause), silent, r.leads.read)
			if got != r.want || found != (r.want != "") {
				t.Errorf("%s, round %d: got %q, %v; want %q", name, i, got, found, r.want)
			}
		}
	}
}

// The snapshot's age may equal a lead that was corrected before the snapshot was taken.
func TestReadingIgnoresOwnWallClock(t *testing.T) {
	const lead = 5 * time.Minute
	first := NewReading(lead, start, 0)
	if corrected := NewReading(0, start.Add(time.Hour+lead), time.Hour); !corrected.agreesWith(first) {
		t.Error("correcting this node's clock counts as a change")
	}
	if restored := NewReading(lead, start.Add(time.Hour+lead), time.Hour); restored.agreesWith(first) {
		t.Error("a return to a snapshot does not count as a change")
	}
}

func TestSetbacksBackOff(t *testing.T) {
	var c PeerClocks
	var got []int
	for minute := range 85 {
		if isQuiet := minute > 40 && minute < 80; isQuiet {
			continue
		}
		jumping := leads{"a": 60 * (minute + 1)}
		if _, found := c.FindSetback(start.Add(time.Duration(minute)*time.Minute), []overlay.NodeID{"a"}, jumping.read); found {
			got = append(got, minute)
		}
	}
	if want := []int{0, 1, 3, 7, 15, 25, 35, 80, 81, 83}; !slices.Equal(got, want) {
		t.Errorf("setbacks in the minutes %v, want %v", got, want)
	}
}

func TestSilentPeersAreAskedInTurn(t *testing.T) {
	var silent []overlay.NodeID
	for i := range 1000 {
		silent = append(silent, overlay.NodeID(fmt.Sprint(i)))
	}
	last := silent[len(silent)-1]

	var c PeerClocks
	var got overlay.NodeID
	for i := range len(silent) / maxSilentReads {
		reads := 0
		got, _ = c.FindSetback(start.Add(time.Duration(i)*time.Second), silent, func(id overlay.NodeID) (Reading, bool) {
			reads++
			return leads{last: 300}.read(id)
		})
		if reads > maxSilentReads {
			t.Fatalf("round %d: asked %d peers", i, reads)
		}
	}
	if got != last {
		t.Errorf("found %q, want the only peer that answers", got)
	}
}

func TestPeerClocksForgetDepartedPeers(t *testing.T) {
	var c PeerClocks
	c.FindSetback(start, []overlay.NodeID{"a", "b", "c"}, leads{"a": 0, "b": 0}.read)
	c.Retain(map[overlay.NodeID]overlay.NodeRecord{"a": {}})
	if len(c.peers) != 1 || !c.peers["a"].isKnown {
		t.Errorf("got %v, want only a", c.peers)
	}
}

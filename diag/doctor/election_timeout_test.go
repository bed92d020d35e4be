//go:build linux

package doctor

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

func TestElectionTimeoutRecommendation(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		timeout, roundTrip time.Duration
		want               string
	}{
		{750 * ms, ms, ""},
		{750 * ms, 150 * ms, ""},
		{750 * ms, 250 * ms, "heddle update --election-timeout 2s"},
		{750 * ms, 450 * ms, "heddle update --election-timeout 3s"},
		{2000 * ms, 700 * ms, "heddle update --election-timeout 4s"},
		{4000 * ms, 900 * ms, ""},
		{4000 * ms, 3000 * ms, "heddle update --election-timeout 10s"},
		{10000 * ms, 3000 * ms, ""},
	} {
		got := electionTimeout(Readings{Elections: Elections{Timeout: c.timeout, Farthest: "n2", RoundTrip: c.roundTrip}})
		if len(got) != 1 || got[0].Mend != c.want || (got[0].Verdict == overlay.Good) != (c.want == "") {
			t.Errorf("timeout %v, round trip %v: got %+v, want the fix %q", c.timeout, c.roundTrip, got, c.want)
		}
	}
	if got := electionTimeout(Readings{}); got != nil {
		t.Errorf("without another manager: got %+v, want nothing", got)
	}
}

func TestLostHandshakeIsNoRoundTrip(t *testing.T) {
	const ms = time.Millisecond
	for handshakes, want := range map[[3]time.Duration]time.Duration{
		{1020 * ms, ms, 1030 * ms}: ms, {0, 2 * ms, 0}: 2 * ms, {910 * ms, 900 * ms, 920 * ms}: 900 * ms, {}: 0,
	} {
		var next atomic.Int32
		if got := leastOfThree(func() time.Duration { return handshakes[next.Add(1)-1] }); got != want {
			t.Errorf("%v: got %v, want %v", handshakes, got, want)
		}
	}
}

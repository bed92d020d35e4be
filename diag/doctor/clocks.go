//go:build linux

package doctor

import (
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/overlay"
)

// The differences between clocks from which they get each verdict.
const clockWarning, clockProblem = time.Minute, time.Hour

// clocks compares this node's clock with those of the reachable peers. If a majority agrees, its
// time is taken to be correct.
func clocks(c Cluster) (out findings) {
	const name = "clock"
	const fix = "timedatectl set-ntp true"

	var reachable []Peer
	var offsets []time.Duration
	for _, p := range c.Peers {
		if p.ControlErr == "" {
			reachable = append(reachable, p)
			offsets = append(offsets, p.ClockAhead)
		}
	}

	majorityAhead, isOwnClockOff := pki.ClockSkew(offsets, len(offsets)+1, clockWarning)
	if isOwnClockOff {
		out.add(name, clockVerdict(majorityAhead), fix, "this node's clock differs from the majority of nodes by %s",
			majorityAhead.Abs().Round(time.Second))
	}

	var agreeing []string
	for _, p := range reachable {
		skew := (p.ClockAhead - majorityAhead).Abs()
		switch {
		case skew < clockWarning:
			agreeing = append(agreeing, p.Name)
		case len(reachable) > 1:
			out.add(name, clockVerdict(skew), fix+"   # on "+p.Name,
				"the clock of %s differs from the other nodes by %s", p.Name, skew.Round(time.Second))
		default:
			out.add(name, clockVerdict(skew), fix+"   # here and on "+p.Name,
				"the clocks of %s and this node are %s apart", p.Name, skew.Round(time.Second))
		}
	}

	if len(agreeing) == 0 {
		return out
	}
	return out.orGood(name, "within a minute of %s", overlay.Several(agreeing))
}

func clockVerdict(skew time.Duration) overlay.Verdict {
	if skew.Abs() >= clockProblem {
		return overlay.Problem
	}
	return overlay.Warning
}

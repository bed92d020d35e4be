package hook

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// cacheTime is how long a drain waits after a hook has withdrawn its node. It covers a TTL of 60 seconds.
const cacheTime = 90 * time.Second

// Report is the leader's state of one hook, as it concerns the node that asks. It omits the hook's output,
// because workers get it too.
type Report struct {
	Values     []string `json:"values,omitempty"`     // the arguments of the next run
	IsStarting bool     `json:"isStarting,omitempty"` // Values is not reliable yet
	IsFailing  bool     `json:"isFailing,omitempty"`  // the last run failed, or the leader lacks the hook

	IsAnnounced bool `json:"isAnnounced,omitempty"` // the last successful run had the node
	IsWithdrawn bool `json:"isWithdrawn,omitempty"` // no run has had the node since one succeeded without it
	MayBeCached bool `json:"mayBeCached,omitempty"` // that was less than cacheTime ago
}

// Reports has a Report for each hook.
type Reports map[string]Report

// Reports returns the state of all hooks for one node.
func (s *Schedule) Reports(id overlay.NodeID) Reports {
	reports := Reports{}
	for name, h := range s.hooks {
		since, wasListed := h.withdrawn[id]
		if !wasListed {
			since = h.firstSuccess // a former leader may have announced it until then
		}
		reports[name] = Report{
			Values: h.wanted.values(), IsStarting: s.isStarting(), IsFailing: h.failure != "" || !s.isInstalled(name),
			IsAnnounced: h.announced[id] != "", IsWithdrawn: !since.IsZero(), MayBeCached: s.last.At.Sub(since) < cacheTime,
		}
	}
	return reports
}

// Wait returns what the hooks add to the drain or activation of a node. err is the result of asking the leader.
func Wait(n overlay.Node, reports Reports, err error) (wait overlay.Maintenance) {
	values, _ := Labels(n)
	isDrain, verb := n.Availability == overlay.Drain, "announce"
	if isDrain {
		verb = "withdraw"
	}

	for _, name := range slices.Sorted(maps.Keys(values)) {
		r, isKnown := reports[name]
		step := fmt.Sprintf("hook %s to %s %s", name, verb, n.Name)
		switch isDone := (isDrain && r.IsWithdrawn) || (!isDrain && r.IsAnnounced); {
		case overlay.KindOf(err) == overlay.Unsupported:
			wait.Warnings = append(wait.Warnings, fmt.Sprintf(
				"hook %s does not %s %s, because a manager runs an older version of heddle; upgrade the managers", name, verb, n.Name))
		case err != nil || !isKnown:
			wait.Pending = append(wait.Pending, step+" (the leader does not respond)")
		case isDone && isDrain && r.MayBeCached:
			wait.Pending = append(wait.Pending, fmt.Sprintf("DNS caches to expire, %.0fs after hook %s withdrew %s", cacheTime.Seconds(), name, n.Name))
			wait.AwaitsHook = true
		case isDone:
		case isDrain && len(r.Values) == 0 && !r.IsStarting:
			wait.Warnings = append(wait.Warnings, fmt.Sprintf(
				"hook %s cannot withdraw %s, because no other node serves; label or activate another node, or visitors fail while that host is down",
				name, n.Name))
		case r.IsFailing:
			wait.Pending = append(wait.Pending, step+" (it fails; see `heddle status` on the leader)")
		default:
			wait.Pending = append(wait.Pending, step)
			wait.AwaitsHook = true
		}
	}
	return wait
}

package cluster

import "github.com/heddle-net/heddle/overlay"

// What a cluster has at most. Whoever makes more by mistake, in a loop, is told so before it gets
// slow for all others.
const (
	maxNetworks = 10_000
	maxServices = 10_000
	maxNodes    = 1_000
)

// room refuses one more of what there is too much of already. A few that are made in one moment may
// slip through: that costs nothing but a little time.
func room(what string, have, most int) error {
	if have < most {
		return nil
	}
	return overlay.Errorf(overlay.Exhausted,
		"the cluster has %d %ss, and takes in no more than %d; remove some with `heddle %s rm`, or make another cluster", have, what, most, what)
}

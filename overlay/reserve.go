package overlay

import "strconv"

// LabelReserve is the network label that sets how many spare addresses each node keeps for
// attaching workloads while the managers are unreachable. The default is the number of workloads
// that the node has in the network.
const LabelReserve = "heddle.reserve"

// maxReserve is roughly the most endpoints that a node can have in one network.
const maxReserve = 1000

// Reserve returns the value of LabelReserve, or 0 if it is not set.
func (s NetworkSpec) Reserve() int {
	n, _ := strconv.Atoi(s.Labels[LabelReserve])
	return min(max(0, n), maxReserve)
}

// ValidateReserve checks the value of LabelReserve, if it is set.
func ValidateReserve(labels map[string]string) error {
	value, ok := labels[LabelReserve]
	if !ok {
		return nil
	}
	if n, err := strconv.Atoi(value); err != nil || n < 0 || n > maxReserve {
		return Errorf(Invalid, "invalid label %s=%q: use the number of spare addresses per node, from 0 to %d",
			LabelReserve, value, maxReserve)
	}
	return nil
}

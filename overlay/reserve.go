package overlay

import "strconv"

// LabelReserve is the label of a network that says how many more workloads each node is to be ready
// for while no manager answers. Without it that is as many as the node has in the network.
const LabelReserve = "heddle.reserve"

// maxReserve is about as many endpoints as a node can have in one network.
const maxReserve = 1000

// Reserve is the number that the network's label says, or 0.
func (s NetworkSpec) Reserve() int {
	n, _ := strconv.Atoi(s.Labels[LabelReserve])
	return min(max(0, n), maxReserve)
}

// ValidateReserve refuses labels by which a node could not tell what to be ready for.
func ValidateReserve(labels map[string]string) error {
	v, is := labels[LabelReserve]
	if n, err := strconv.Atoi(v); is && (err != nil || n < 0 || n > maxReserve) {
		return Errorf(Invalid, "label %s=%q is no number of workloads that each node is to be ready for while no manager answers; use 0 to %d", LabelReserve, v, maxReserve)
	}
	return nil
}

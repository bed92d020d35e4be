package overlay

import "strconv"

// LabelSocketBalancing, set to false on a workload or on its network, disables socket-level load
// balancing for the workload. Its packets then carry the virtual IP until nftables translates them.
const LabelSocketBalancing = "heddle.socket-balancing"

// SocketBalancing reports whether the labels allow socket-level load balancing. The workload's
// label overrides the network's. Any value that is not true disables it, since services work either
// way and a transparent proxy does not.
func SocketBalancing(workload, network map[string]string) bool {
	for _, labels := range []map[string]string{workload, network} {
		if value, set := labels[LabelSocketBalancing]; set {
			on, _ := strconv.ParseBool(value)
			return on
		}
	}
	return true
}

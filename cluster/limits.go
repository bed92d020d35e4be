package cluster

import "github.com/heddle-net/heddle/overlay"

// Cluster size limits. They stop a runaway script before it slows down the whole cluster.
const (
	maxNetworks = 10_000
	maxServices = 10_000
	maxNodes    = 1_000
)

// checkLimit returns an error if the limit has been reached. Concurrent requests may exceed it
// slightly, which is harmless.
func checkLimit(kind string, count, limit int) error {
	if count < limit {
		return nil
	}
	return overlay.Errorf(overlay.Exhausted,
		"the cluster has %d %ss and the limit is %d; remove some with `heddle %s rm`, or create another cluster",
		count, kind, limit, kind)
}

//go:build linux

package main

import (
	"context"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// withoutVariable lists kernel features that a daemon's fast path must not use.
const withoutVariable = "HEDDLE_TEST_WITHOUT"

// udpDecap is the kernel's flag for decapsulating merged packets. No distribution's kernel has it, so
// results with it would not apply to users.
const udpDecap = "udp-decap"

// unusedFeatures is the value of withoutVariable for every daemon of a run.
var unusedFeatures = udpDecap

// without returns hosts whose daemons do not use a comma-separated list of kernel features.
func without(features string, hosts cluster.Config) cluster.Config {
	hosts.Lab.Env = []string{withoutVariable + "=" + features}
	return hosts
}

// newCluster is cluster.New for daemons that leave out unusedFeatures.
func newCluster(ctx context.Context, name string, hosts cluster.Config) (*cluster.Cluster, error) {
	return cluster.New(ctx, name, without(unusedFeatures, hosts))
}

// newHosts is cluster.NewHosts for daemons that leave out unusedFeatures.
func newHosts(ctx context.Context, name string, hosts cluster.Config) (*cluster.Cluster, error) {
	return cluster.NewHosts(ctx, name, without(unusedFeatures, hosts))
}

//go:build linux

package watcher

import (
	"cmp"
	"context"
	"reflect"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/diag/failing"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// run identifies a namespace, whose path a successor may reuse.
type run struct {
	ns       datapath.NS
	endpoint overlay.EndpointID
}

// runOf returns the zero run for nil.
func runOf(c *zone.Client) run {
	if c == nil {
		return run{}
	}
	return run{c.Namespace, c.Endpoints[0].ID}
}

// client is a watched workload.
type client struct {
	failing.Client
	run       run
	endpoints []zone.Endpoint
}

// clients has the watched workloads of one table.
type clients struct {
	table     *zone.Table
	endpoints []overlay.Endpoint
	requiring []failing.Network
	byName    map[string]client
	sent      map[overlay.EndpointID]uint64 // packets, at the last round
}

// update follows a new table. An idle node has none.
func (c *clients) update(ctx context.Context, table *zone.Table, cfg Config) {
	requiring := failing.DescribeRequiring(cfg.Requiring())
	switch {
	case table == c.table && reflect.DeepEqual(requiring, c.requiring):
		return
	case table == nil:
		*c = clients{}
		return
	case !table.HasSameClients(c.table):
		endpoints, err := cfg.Endpoints(ctx)
		if err != nil { // the agent has stopped
			*c = clients{}
			return
		}
		c.endpoints = endpoints
	}

	services := map[string]string{}
	for _, e := range c.endpoints {
		services[e.Name] = cmp.Or(services[e.Name], e.Service)
	}
	c.table, c.requiring, c.byName = table, requiring, map[string]client{}
	for _, zc := range table.Clients() {
		if described, isWatched := c.describe(zc, services[zc.Endpoints[0].Workload], cfg); isWatched {
			c.byName[described.Name] = described
		}
	}
}

func (c *clients) describe(zc *zone.Client, service string, cfg Config) (_ client, isWatched bool) {
	described, isWatched := failing.Describe(zc, service, c.requiring, cfg.NodeName)
	return client{described, runOf(zc), zc.Endpoints}, isWatched
}

// hasSent reports whether a workload's ports have carried a packet between two rounds, and whether it has an
// interface without a port.
func (c client) hasSent(before, after map[overlay.EndpointID]uint64) (hasSent, isUnknown bool) {
	for _, e := range c.endpoints {
		packets, hasPort := after[e.ID]
		hasSent, isUnknown = hasSent || packets != before[e.ID], isUnknown || !hasPort
	}
	return hasSent, isUnknown
}

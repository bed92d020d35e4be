//go:build linux

package doctor

import (
	"cmp"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/tracked"
	"github.com/heddle-net/heddle/overlay"
)

// SplitClient is a client address that reaches a local backend through several nodes or published ports.
type SplitClient struct {
	Workload string
	tracked.Pair
	tracked.Split
	Rejected int  // by the backend's sockets in TIME_WAIT
	Accepted int  // by the backend, over the same time
	Opaque   bool // Rejected is unknown, as for a virtual machine
}

// These count the closed connections beside those through the client's busiest entrance.
const (
	fewSplitConnections  = 16   // a browser may make them, with round-robin DNS
	manySplitConnections = 5000 // they are bound to collide
)

// A repeated SYN costs about 40 ms, which matters only if it is frequent.
const (
	fewRejections           = 4
	connectionsPerRejection = 200
)

func (wr workloadReader) splitClients() (all []SplitClient) {
	host := wr.kernel.Tracked()
	for _, published := range datapath.TablesOf[datapath.PublishedPorts](wr.desired) {
		if published.NS == (datapath.NS{}) || datapath.IsEmpty(published) {
			continue
		}

		splits, _ := host.SplitClients(published.NS) // sourcePorts reports a table that cannot be read
		for pair, split := range splits {
			if split.Closed-split.Busiest < fewSplitConnections {
				continue
			}
			for _, e := range wr.endpoints {
				hasAddr := e.IPv4.Addr() == pair.Backend.Addr() || e.IPv6.Addr() == pair.Backend.Addr()
				if hasAddr && datapath.Owner(e.NetworkID) == published.Owner {
					rejected, err := host.TimeWaitRejections(datapath.NS{Path: e.Namespace})
					accepted, _ := host.Accepted(datapath.NS{Path: e.Namespace}) // it fails in the same cases
					all = append(all, SplitClient{
						Workload: e.Name, Pair: pair, Split: split, Rejected: rejected, Accepted: accepted, Opaque: err != nil,
					})
				}
			}
		}
	}

	slices.SortFunc(all, func(a, b SplitClient) int { return cmp.Or(b.Closed-a.Closed, a.Client.Compare(b.Client)) })
	return all
}

// splitClients reports the busiest client whose connections collide. The remedy is the same for all.
func splitClients(w Workloads) findings {
	for _, c := range w.SplitClients {
		mustCollide := c.Opaque && c.Closed-c.Busiest >= manySplitConnections
		collidesOften := c.Rejected >= fewRejections && c.Rejected*connectionsPerRejection >= c.Accepted
		if collidesOften || mustCollide {
			return finding("client ports", overlay.Warning, "heddle service update SERVICE --prefer local",
				"%s, which may be a load balancer, recently made %d connections to port %d of %s through %d nodes or published ports; its source ports collide with the backend's sockets in TIME_WAIT, so it must repeat SYNs; prefer local backends if each of those nodes has one, or else use --hide-client",
				c.Client, c.Closed, c.Backend.Port(), c.Workload, c.Entrances)
		}
	}
	return nil
}

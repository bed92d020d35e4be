//go:build linux

package robustness

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/robustness/model"
)

// timeToClear is how long an entry may outlast the failures that have caused it.
const timeToClear = 45 * time.Second

// listed is an entry of a node's list, with the connections that it says are failing.
type listed struct {
	cluster.Problem
	Impact struct {
		Failures []struct {
			Destination string
			Clients     []struct{ Name, Node string }
		}
	}
}

// dependency is a client and a destination, as a node's list names them.
type dependency struct{ client, destination string }

// promises has the dependencies whose connections and lookups must all work, and since when. The monitors
// also keep trying the others, so an outage of those is true.
type promises map[dependency]time.Time

// update returns the promises of a state. One is new unless it has also held during the event.
func (old promises) update(c *model.Cluster, during, after model.Expectations, now time.Time) promises {
	all, mayFail := promises{}, map[dependency]bool{}
	for path, e := range after {
		if path.Route == model.Published || path.Port == model.UDP {
			continue
		}

		for _, name := range namesOf(c, path) {
			d := dependency{path.From, name}
			mayFail[d] = mayFail[d] || e.Promise != model.Always
			if since, ok := old[d]; !ok || during[path].Promise != model.Always {
				all[d] = now
			} else if all[d].IsZero() {
				all[d] = since
			}
		}
	}

	for d := range all {
		if mayFail[d] {
			delete(all, d)
		}
	}
	return all
}

// namesOf returns the names under which a path's failures may be listed.
func namesOf(c *model.Cluster, p model.Path) []string {
	names := []string{p.To}
	if service := c.Workloads[p.To].Endpoints[p.Network].Service; service != "" {
		names = append(names, service)
	}
	if c.Workloads[p.To].Kind == model.Replica {
		names = append(names, "web", replicaName)
	}
	return names
}

// checkNoFalseOutage reads the list of each node whose daemon answers.
func (r *run) checkNoFalseOutage() {
	var checks []check
	for _, node := range model.Nodes {
		checks = append(checks, func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, patience)
			defer cancel()

			var status struct{ ProblemList []listed }
			if h := r.bed.host(node); h.Daemon() == nil || cluster.Daemon(h).Get(ctx, "/v1/status", &status) != nil {
				return nil
			}
			for _, p := range status.ProblemList {
				if p.Severity == "outage" && r.blamesWorkingPaths(p) {
					return fmt.Errorf("%s lists %s: %s", node, p.Code, p.Text)
				}
			}
			return nil
		})
	}
	if err := concurrently(r.bed.ctx, checks); err != nil {
		r.report(diagnostics, "an outage is listed for connections that have worked for %s: %v", timeToClear, err)
	}
}

// blamesWorkingPaths reports whether an entry names connections, all of which have long been working.
func (r *run) blamesWorkingPaths(p listed) bool {
	for _, f := range p.Impact.Failures {
		for _, client := range f.Clients {
			d := dependency{client.Name, r.modelName(f.Destination)}
			if client.Name == replicaName {
				d.client = model.ReplicaOn(client.Node)
			}
			if since, ok := r.promises[d]; !ok || time.Since(since) < timeToClear {
				return false
			}
		}
	}
	return len(p.Impact.Failures) > 0
}

// modelName returns the model's name for a destination.
func (r *run) modelName(destination string) string {
	addr, err := netip.ParseAddr(destination)
	if err != nil {
		name, _, _ := strings.Cut(destination, ".")
		return name
	}

	if addr == r.bed.host(outsideHost).Addr() {
		return model.Outside
	}
	for m, a := range r.directory.addrs {
		if a == addr {
			return m.name
		}
	}
	return destination
}

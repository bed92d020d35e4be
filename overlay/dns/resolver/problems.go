//go:build linux

package resolver

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay/problem"
)

// Problems reports what could not be set up, and the labels that local proxies and Prometheus servers
// cannot use.
func (r *Resolver) Problems() (all []problem.Problem) {
	r.mu.Lock()
	failure, servers := r.lastError, slices.Collect(maps.Values(r.discovery))
	r.mu.Unlock()

	if failure != "" {
		all = problem.FromMessages(problem.DNSSetup, problem.Subject{},
			fmt.Sprintf("failed to set up DNS, DHCP or service discovery for some workloads: %.1000s", failure))
	}
	for _, s := range servers {
		if client := r.table.Load().ClientIn(s.ns); client != nil && !client.Fetching() {
			_, invalid := s.current(client)
			all = append(all, invalid...)
		}
	}
	return all
}

func byText(a, b problem.Problem) int { return strings.Compare(a.Text, b.Text) }

//go:build linux

package resolver

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// Problems reports what could not be set up, and the labels that local proxies and Prometheus servers
// cannot use.
func (r *Resolver) Problems() (all []problem.Problem) {
	r.mu.Lock()
	failure, servers := r.lastError, slices.Collect(maps.Values(r.discovery))
	withoutFallback := r.refusedFallbacks()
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
	return append(all, withoutFallback...)
}

// refusedFallbacks reports the workloads whose DNS depends on the daemon. The caller holds mu.
func (r *Resolver) refusedFallbacks() []problem.Problem {
	var names []string
	for _, l := range r.listeners {
		if l.redirect == nil || l.redirect.refusal == nil {
			continue
		}
		if client := r.table.Load().ClientIn(l.redirect.ns); client != nil {
			names = append(names, client.Endpoints[0].Workload)
		}
	}
	if len(names) == 0 {
		return nil
	}
	slices.Sort(names)
	return []problem.Problem{problem.New(problem.NoDNSFallback, problem.Subject{},
		"DNS in %s depends on the running daemon, because the kernel refuses the fallback rules there, as it does in a user namespace",
		overlay.Several(names))}
}

func byText(a, b problem.Problem) int { return strings.Compare(a.Text, b.Text) }

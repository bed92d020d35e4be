package manifest

import (
	"cmp"
	"iter"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// canonicalPorts returns published ports sorted and merged into ranges.
func canonicalPorts(ports []overlay.Publish) []overlay.Publish {
	return overlay.Ranges(slices.SortedFunc(slices.Values(ports), func(a, b overlay.Publish) int {
		return cmp.Or(cmp.Compare(a.Proto, b.Proto), cmp.Compare(a.Mode, b.Mode), a.Addr.Compare(b.Addr),
			cmp.Compare(a.Port, b.Port), cmp.Compare(a.Target, b.Target), cmp.Compare(a.Count, b.Count))
	}))
}

// isDynamic reports whether the managers choose the port.
func isDynamic(p overlay.Publish) bool { return p.Port == 0 }

// withAllocatedPorts returns want with its dynamic ports set to those that the service already has.
func withAllocatedPorts(want, have []overlay.Publish) []overlay.Publish {
	want = slices.Clone(want)
	for i, p := range want {
		if !isDynamic(p) {
			continue
		}
		for _, entry := range have {
			skip := int(p.Target) - int(entry.Target) // neighbouring ports may have been merged into a range
			if skip < 0 || skip+p.Size() > entry.Size() {
				continue
			}

			allocated := entry.Part(skip, p.Size())
			p.Port = allocated.Port
			inRange := overlay.FirstDynamicPort <= p.Port && p.Last() <= overlay.LastDynamicPort
			if p == allocated && inRange && !slices.ContainsFunc(want, p.Clashes) {
				want[i] = p
				break
			}
		}
	}
	return want
}

// hostPorts returns the host ports of the entries, without overlaps.
func hostPorts(ports []overlay.Publish) (all []overlay.ProtoPort) {
	for _, proto := range overlay.Protocols {
		var spans []overlay.PortSpan
		for _, p := range ports {
			if p.Proto == proto {
				spans = append(spans, overlay.PortSpan{First: p.Port, Last: p.Last()})
			}
		}
		for _, s := range (overlay.PortList{}).With(spans...) {
			all = append(all, overlay.ProtoPort{Proto: proto, Port: s.First, Count: s.Last - s.First + 1})
		}
	}
	return all
}

// claim is a published port of a service.
type claim struct {
	overlay.Publish
	service  string   // empty for a port of heddle itself
	declared bool     // otherwise the service has it now
	nodes    []string // the service's ingress nodes
}

func (c claim) scope() overlay.PortScope {
	return overlay.PortScope{Mode: c.Mode, IngressNodes: c.nodes}
}

// overlap returns the part of c whose ports other has too.
func (c claim) overlap(other claim) overlay.Publish {
	first, last := max(c.Port, other.Port), min(c.Last(), other.Last())
	return c.Part(int(first-c.Port), int(last-first)+1)
}

func declaredClaims(services declarations[service]) (claims []claim) {
	for _, name := range sortedKeys(services) {
		for _, p := range services[name].value.Publish {
			if !isDynamic(p) {
				claims = append(claims, claim{Publish: p, service: name, declared: true, nodes: services[name].value.IngressNodes})
			}
		}
	}
	return claims
}

// conflicts yields the pairs of claims that the managers do not accept together: those of different
// services that share a port in scopes that exclude each other. It sorts claims.
func conflicts(claims []claim) iter.Seq2[claim, claim] {
	slices.SortStableFunc(claims, func(a, b claim) int {
		return cmp.Or(cmp.Compare(a.Proto, b.Proto), cmp.Compare(a.Port, b.Port))
	})

	return func(yield func(claim, claim) bool) {
		// The earlier claims that may reach the current one. Any number of local claims can share a port,
		// so they are not compared with each other.
		var ingress, local []claim
		for _, c := range claims {
			hasEnded := func(earlier claim) bool { return earlier.Proto != c.Proto || earlier.Last() < c.Port }
			ingress = slices.DeleteFunc(ingress, hasEnded)
			rivals := ingress
			if c.Mode == overlay.PublishIngress {
				local = slices.DeleteFunc(local, hasEnded)
				rivals = slices.Concat(ingress, local)
				ingress = append(ingress, c)
			} else {
				local = append(local, c)
			}

			for _, rival := range rivals {
				if rival.service != c.service && rival.scope().Excludes(c.scope()) && !yield(rival, c) {
					return
				}
			}
		}
	}
}

// checkPortConflicts returns an error if two declared services publish the same port.
func checkPortConflicts(services declarations[service]) error {
	for a, b := range conflicts(declaredClaims(services)) {
		first := services[a.service]
		if first.path == "" { // see New
			return services[b.service].errorf("publish", "port %d/%s is also published by %s; choose another port or other hosts", b.Port, b.Proto, first.title)
		}
		return services[b.service].errorf("publish", "port %d/%s is also published by %s in %s, line %d; choose another port",
			b.Port, b.Proto, first.title, first.path, first.lineOf("publish", ""))
	}
	return nil
}

package main

import (
	"context"
	_ "embed"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
)

//go:embed probe.sh
var probeScript string

// The results for a port, as probe.sh prints them.
const (
	portOpen     = "open"
	portRefused  = "refused"  // by the host, which is all that a port without a listener can show
	portRejected = "rejected" // by a firewall or router
	portTimeout  = "timeout"
)

// path is what probe.sh has observed from a host to an address. The zero value means nothing.
type path struct {
	source      netip.Addr // of the route
	hasNoRoute  bool
	isLocal     bool // the probing host has that address itself
	answersPing bool
	ports       map[string]string // by PORT/PROTOCOL
}

func (p path) wasAnswered() bool {
	results := slices.Collect(maps.Values(p.ports))
	return !p.isLocal && (p.answersPing || slices.Contains(results, portOpen) || slices.Contains(results, portRefused))
}

// paths has the observations by target and address.
type paths map[string]map[netip.Addr]path

func (ps paths) between(target string, to netip.Addr) path { return ps[target][to] }

// probes has the addresses that each target is to probe, with their ports.
type probes map[string]map[netip.Addr][]port

func (ps probes) add(target string, to netip.Addr, p []port) {
	if ps[target] == nil {
		ps[target] = map[netip.Addr][]port{}
	}
	ps[target][to] = p
}

// checkNetwork chooses the new nodes' addresses, and checks the paths between them and the other hosts.
func (in installer) checkNetwork(ctx context.Context, p *plan) {
	seen, toSeed := paths{}, probes{}
	for _, j := range p.joins {
		for _, a := range p.seedCandidates() {
			if j.target != p.seed.target {
				toSeed.add(j.target, a.Addr, p.probedPorts(p.seed))
			}
		}
	}
	in.probe(ctx, p, toSeed, seen)
	p.chooseAddresses(seen)

	rest := probes{}
	for _, pair := range p.newPairs() {
		to := p.addresses[pair.to.target]
		if _, isKnown := seen[pair.from.target][to]; !isKnown {
			rest.add(pair.from.target, to, p.probedPorts(pair.to))
		}
	}
	in.probe(ctx, p, rest, seen)
	p.checkPaths(seen)
}

// probe adds to seen. The hosts probe concurrently, because a dropped packet costs seconds.
func (in installer) probe(ctx context.Context, p *plan, wanted probes, seen paths) {
	targets := slices.Sorted(maps.Keys(wanted))
	outputs, errs := make([]string, len(targets)), make([]error, len(targets))
	var wg sync.WaitGroup
	for i, target := range targets {
		script := `sh -c "$(cat)" probe`
		for a, ports := range wanted[target] {
			script += " " + a.String()
			for _, port := range ports {
				script += "," + port.String()
			}
		}
		wg.Go(func() { outputs[i], errs[i] = in.asRoot(ctx, target, script, strings.NewReader(probeScript)) })
	}
	wg.Wait()

	for i, target := range targets {
		if errs[i] != nil {
			p.refuse("%s: failed to probe the other hosts: %w", target, errs[i])
		}
		if seen[target] == nil {
			seen[target] = map[netip.Addr]path{}
		}
		maps.Copy(seen[target], parsePaths(outputs[i]))
	}
}

func parsePaths(output string) map[netip.Addr]path {
	all := map[netip.Addr]path{}
	for line := range strings.Lines(output) {
		fields := strings.Fields(line)
		if len(fields) < 2 {
			continue
		}
		to, _ := netip.ParseAddr(fields[0])
		p := all[to]
		switch {
		case fields[1] == "ping":
			p.answersPing = true
		case fields[1] == "route":
			p.isLocal, p.hasNoRoute = slices.Contains(fields[:min(3, len(fields))], "local"), !slices.Contains(fields, "dev")
			if i := slices.Index(fields, "src"); i > 0 && i+1 < len(fields) && !p.isLocal {
				p.source, _ = netip.ParseAddr(fields[i+1])
			}
		case len(fields) == 3:
			if p.ports == nil {
				p.ports = map[string]string{}
			}
			p.ports[fields[1]] = fields[2]
		}
		all[to] = p
	}
	return all
}

type pair struct{ from, to host }

// newPairs returns the directions between two hosts of which at least one is not a member yet.
func (p plan) newPairs() (pairs []pair) {
	for _, to := range p.hosts {
		for _, from := range p.hosts {
			areMembers := from.Member && to.Member
			if from.err == nil && from.target != to.target && !areMembers && p.addresses[to.target].IsValid() {
				pairs = append(pairs, pair{from, to})
			}
		}
	}
	return pairs
}

// checkPaths refuses a path only if a join needs it, and it is certainly blocked. Hosts with the same
// finding share a line.
func (p *plan) checkPaths(seen paths) {
	type finding struct {
		to, symptom string
		stopsJoin   bool
	}
	var findings []finding
	sources := map[finding][]string{}
	for _, pair := range p.newPairs() {
		path := seen.between(pair.from.target, p.addresses[pair.to.target])
		if path.source.IsValid() && p.addresses[pair.from.target].IsValid() {
			p.routeSources = append(p.routeSources, path.source)
		}

		symptom, isCertain := judgePath(path, pair.to, p.probedPorts(pair.to))
		if symptom == "" {
			continue
		}
		f := finding{pair.to.target, symptom, isCertain && p.needsPath(pair)}
		if sources[f] == nil {
			findings = append(findings, f)
		}
		sources[f] = append(sources[f], pair.from.target)
	}

	for _, f := range findings {
		from := strings.Join(sources[f], ", ")
		if f.stopsJoin {
			p.refuse("%s: unreachable at %s from %s: %s; apply the firewall rules above, also at your provider, or set ADVERTISE to a network that the hosts share",
				f.to, p.addresses[f.to], from, f.symptom)
		} else {
			p.warn("%s: may be unreachable at %s from %s: %s; allow the ports above in its firewall, and at your provider", f.to, p.addresses[f.to], from, f.symptom)
		}
	}
}

// judgePath returns what is wrong with a path, if anything. A port without a listener may be silent
// although it is allowed, so silence is certain only at a member, or behind a firewall without a rule for it.
func judgePath(path path, to host, ports []port) (symptom string, isCertain bool) {
	switch {
	case path.isLocal:
		return "that address is local there too", true
	case path.hasNoRoute:
		return "there is no route", true
	}

	for _, port := range ports {
		switch result := path.ports[port.String()]; {
		case result == portRejected, result == portRefused && to.Member:
			return fmt.Sprintf("port %s is rejected", port), true
		case result != portTimeout:
		case to.firewall != "" && !to.mayAllow(path.source, port):
			return fmt.Sprintf("port %s does not answer, and %s has no rule for it", port, to.firewall), true
		case symptom == "":
			symptom = fmt.Sprintf("port %s does not answer", port)
		}
	}
	return symptom, symptom != "" && to.Member
}

// needsPath reports whether a join fails without a path. A worker that is unreachable joins through
// relays, unless it is given its address.
func (p plan) needsPath(pair pair) bool {
	areManagers := p.roleOf(pair.from) == manager && p.roleOf(pair.to) == manager
	return areManagers || pair.to.target == p.seed.target || pair.from.target == p.seed.target && p.advertise.isSet()
}

package policy

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// ClosedPorts reports the published ports of a service that no client can reach, because its network is
// internal or the policy denies them. Without backends, it assumes that they will have whichever tags a
// rule asks for.
func ClosedPorts(n overlay.Network, s overlay.ServiceSpec, backends []Party) []problem.Problem {
	subject := problem.Service(n.Name, s.Name)
	if n.Internal && len(s.Publish) > 0 {
		return problem.FromMessages(problem.PortClosed, subject, InternalPortsWarning(n.Name, s.Name, s.Publish))
	}
	return DeniedPorts(n, subject, s, backends)
}

// DeniedPorts reports those of the ports in s on which the policy denies all clients. The subject is a
// service, or a workload that publishes them itself.
func DeniedPorts(n overlay.Network, subject problem.Subject, s overlay.ServiceSpec, backends []Party) []problem.Problem {
	if !n.Policy.Enforced() {
		return nil
	}
	var denied []overlay.Publish
	for _, port := range s.Follow() {
		denied = append(denied, deniedParts(n.Policy, port, backends)...)
	}
	if len(denied) == 0 {
		return nil
	}

	denied = overlay.Ranges(denied)
	var targets []string
	clients := []string{"host"}
	for _, port := range denied {
		targets = append(targets, targetsOf(port).String())
		if !port.Addr.IsLoopback() {
			clients = []string{"outside"}
		}
	}
	if len(s.Policy.AllowFrom) > 0 {
		clients = toStrings(s.Policy.AllowFrom)
	}

	p := problem.New(problem.PolicyClosesPort, subject, "the policy of network %s denies all clients of published ports of %s %s: %s",
		n.Name, subject.Kind, subject.Name, overlay.Several(toStrings(denied))).
		Fix("if that is intended, stop publishing them, and otherwise add %s", NarrowestRule(clients, backends, targets...))
	if len(backends) == 0 { // nothing is known to be waiting for clients
		p.Severity = problem.Warning
	}
	return []problem.Problem{p}
}

// NarrowestRule describes the rule that lets only some clients reach some ports of the workloads that have
// every tag that the backends share.
func NarrowestRule(clients []string, backends []Party, ports ...string) string {
	var shared []string
	if len(backends) > 0 {
		shared = slices.DeleteFunc(slices.Sorted(slices.Values(backends[0].Tags)), func(tag string) bool {
			return slices.ContainsFunc(backends, func(b Party) bool { return !slices.Contains(b.Tags, tag) })
		})
	}

	list := func(items ...string) string { return `["` + strings.Join(items, `", "`) + `"]` }
	rule := fmt.Sprintf("an `[[allow]]` rule with `from = %s`, `to = %s` and `ports = %s`",
		list(clients...), list("tag:"+cmp.Or(strings.Join(shared, ",tag:"), "TAG")), list(slices.Compact(ports)...))
	if len(shared) == 0 {
		rule += ", and give the backends that tag"
	}
	return rule
}

// InternalPortsWarning describes ports that a service publishes in an internal network.
func InternalPortsWarning(network, service string, ports []overlay.Publish) string {
	return fmt.Sprintf(
		"network %s is internal, so the published ports of service %[1]s/%s are closed: %s; remove them there, and publish them in a network that is not internal",
		network, service, overlay.Several(toStrings(overlay.Ranges(ports))))
}

// PartiesOf returns a workload as one party for each of its addresses.
func PartiesOf(r *overlay.Record) (parties []Party) {
	for _, ip := range r.IPs {
		parties = append(parties, Party{Kind: Workload, Addr: ip, Tags: r.Tags, IgnoredTags: r.IgnoredTags})
	}
	return parties
}

// deniedParts returns the parts of a published range that no rule opens to any client.
func deniedParts(p *overlay.NetworkPolicy, port overlay.Publish, backends []Party) (denied []overlay.Publish) {
	var allowed []overlay.PortSpan
	for _, r := range p.Allow {
		if spans := overlappingPorts(r, targetsOf(port)); len(spans) > 0 && admitsExternalClients(r, backends) {
			allowed = append(allowed, spans...)
		}
	}
	slices.SortFunc(allowed, func(a, b overlay.PortSpan) int { return cmp.Compare(a.First, b.First) })

	done := 0 // an offset into the range
	for _, span := range allowed {
		if start := int(span.First) - int(port.Target); start > done {
			denied = append(denied, port.Part(done, start-done))
		}
		done = max(done, int(span.Last)-int(port.Target)+1)
	}
	if done < port.Size() {
		denied = append(denied, port.Part(done, port.Size()-done))
	}
	return denied
}

// admitsExternalClients reports whether a rule lets any client of a published port reach any backend.
// Such a client is never a workload: one that uses the port appears as its host.
func admitsExternalClients(r overlay.PolicyRule, backends []Party) bool {
	isExternal := func(s overlay.Selector) bool {
		return s.Kind == overlay.SelectOutside || s.Kind == overlay.SelectHost || s.Kind == overlay.SelectCIDR
	}
	if !slices.ContainsFunc(r.From, isExternal) {
		return false
	}
	if len(backends) == 0 {
		return slices.ContainsFunc(r.To, overlay.Selector.CanMatchWorkload)
	}
	return slices.ContainsFunc(backends, func(b Party) bool { return slices.ContainsFunc(r.To, b.Is) })
}

func targetsOf(p overlay.Publish) overlay.PolicyPort {
	return overlay.PolicyPort{Proto: p.Proto, First: p.Target, Last: p.Target + uint16(p.Size()-1)}
}

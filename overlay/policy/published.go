package policy

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// ClosedPortsWarning describes the published ports of a service that no client can reach, because its
// network is internal or the policy denies them. It returns "" if there are none. Without backends, it
// assumes that they will have whichever tags a rule asks for.
func ClosedPortsWarning(n overlay.Network, s overlay.ServiceSpec, backends []Party) string {
	if len(s.Publish) == 0 {
		return ""
	}
	if n.Internal {
		return InternalPortsWarning(n.Name, s.Name, s.Publish)
	}
	if !n.Policy.Enforced() {
		return ""
	}

	var denied []overlay.Publish
	for _, port := range s.Follow() {
		denied = append(denied, deniedParts(n.Policy, port, backends)...)
	}
	if len(denied) == 0 {
		return ""
	}
	return fmt.Sprintf(
		`the policy of network %s denies all clients of published ports of service %s: %s; add a rule from "outside" to its backends on %s, or stop publishing them`,
		n.Name, s.Name, overlay.Several(toStrings(overlay.Ranges(denied))), targetsOf(denied[0]))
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

// Package naming finds the workload that an operator means by a name, an ID or an address. Every
// command that takes a workload uses it. It is pure.
package naming

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// Workload is the workload that a reference names.
type Workload struct {
	Name      string
	Endpoints []overlay.Endpoint // those that the reference matches, without their aliases
	// Network is set if the reference names a single endpoint: by ID, by address or as NAME.NETWORK.
	Network overlay.NetworkID
}

// minIDPrefix keeps a mistyped name, such as "db", from matching an ID.
const minIDPrefix = 4

// form is one way to refer to an endpoint.
type form struct {
	matches    func(e overlay.Endpoint, ref string) bool
	oneNetwork bool // the form selects one endpoint, not all of a workload's
}

// forms is in order of precedence. An exact name comes first, so that no alias can hide a workload.
var forms = []form{
	{matches: func(e overlay.Endpoint, ref string) bool { return e.Name == ref }},
	{matches: hasIDOrAddress, oneNetwork: true},
	{matches: func(e overlay.Endpoint, ref string) bool { return hasDNSName(e, relativeName(ref)) }},
	{matches: hasNameInNetwork, oneNetwork: true},
	{matches: hasIDPrefix, oneNetwork: true},
}

func hasIDOrAddress(e overlay.Endpoint, ref string) bool {
	if string(e.ID) == ref {
		return true
	}
	a, err := netip.ParseAddr(strings.Trim(ref, "[]"))
	return err == nil && (e.IPv4.Addr() == a || e.IPv6.Addr() == a)
}

func hasDNSName(e overlay.Endpoint, name string) bool {
	isName := func(s string) bool { return strings.EqualFold(s, name) }
	return isName(e.Name) || slices.ContainsFunc(e.Aliases, isName)
}

func hasNameInNetwork(e overlay.Endpoint, ref string) bool {
	name, qualified := strings.CutSuffix(relativeName(ref), "."+strings.ToLower(e.NetworkName))
	return qualified && hasDNSName(e, name)
}

func hasIDPrefix(e overlay.Endpoint, ref string) bool {
	return len(ref) >= minIDPrefix && strings.HasPrefix(string(e.ID), ref)
}

// relativeName returns a DNS name in lower case, without heddle's domain.
func relativeName(name string) string {
	name, _ = TrimDomain(strings.ToLower(strings.TrimSuffix(name, ".")))
	return name
}

// Match returns the endpoints that ref matches, which may belong to several workloads. ref is a
// name that DNS resolves, an ID, an ID prefix or an address, optionally after "NODE/".
func Match(all []overlay.Endpoint, ref string) []overlay.Endpoint {
	matches, _ := match(all, ref)
	return matches
}

// match returns the matches of the first form that has any, and that form.
func match(all []overlay.Endpoint, ref string) (matches []overlay.Endpoint, matched form) {
	node, name, hasNode := strings.Cut(ref, "/")
	if !hasNode {
		name = ref
	}
	if name == "" {
		return nil, form{}
	}

	for _, f := range forms {
		for _, e := range all {
			isOnNode := !hasNode || e.NodeName == node || string(e.Node) == node
			if isOnNode && f.matches(e, name) {
				matches = append(matches, e)
			}
		}
		if len(matches) > 0 {
			return matches, f
		}
	}
	return nil, form{}
}

// Find returns the only workload that ref matches, for a command that changes or removes it. Aliases
// do not count: once a workload is gone, its name must not select another that shares it in DNS.
func Find(all []overlay.Endpoint, ref string) (Workload, error) {
	all = slices.Clone(all)
	for i := range all {
		all[i].Aliases = nil
	}

	matches, matched := match(all, ref)
	if len(matches) == 0 {
		return Workload{}, overlay.Errorf(overlay.NotFound,
			"workload %.80q not found; list workloads with `heddle endpoint ls`", ref)
	}
	if err := CheckUnique(ref, matches); err != nil {
		return Workload{}, err
	}

	w := Workload{Name: matches[0].Name, Endpoints: matches}
	if matched.oneNetwork && len(matches) == 1 {
		w.Network = matches[0].NetworkID
	}
	return w, nil
}

// CheckUnique returns an error that lists the candidates if ref has matched endpoints of several
// workloads.
func CheckUnique(ref string, matches []overlay.Endpoint) error {
	var candidates []string
	for _, e := range matches {
		candidates = append(candidates, Label(e))
	}
	slices.Sort(candidates)
	candidates = slices.Compact(candidates)

	if len(candidates) < 2 {
		return nil
	}
	return overlay.Errorf(overlay.Invalid, "ambiguous name %.80q: it matches %d workloads; use one of %s",
		ref, len(candidates), overlay.Several(candidates))
}

// Label returns the unambiguous name of an endpoint's workload.
func Label(e overlay.Endpoint) string {
	if e.NodeName == "" {
		return e.Name
	}
	return e.NodeName + "/" + e.Name
}

// IsService reports whether ref is a service's NETWORK/NAME, its ID, one of its virtual IPs, or a
// name that DNS resolves to it or to its backends.
func IsService(s overlay.ServiceRow, ref string) bool {
	if a, err := netip.ParseAddr(strings.Trim(ref, "[]")); err == nil {
		return slices.Contains(s.VIPs, a)
	}
	if ref == s.Network+"/"+s.Name || ref == string(s.ID) {
		return true
	}

	return slices.ContainsFunc(append([]string{strings.ToLower(s.Name)}, s.Aliases...), func(name string) bool {
		qualified := name + "." + strings.ToLower(s.Network)
		return slices.Contains([]string{name, qualified, "tasks." + name, "tasks." + qualified}, relativeName(ref))
	})
}

// IsInternal reports whether ref is in heddle's DNS domain, and so cannot name an external host.
func IsInternal(ref string) bool {
	_, internal := TrimDomain(strings.ToLower(strings.TrimSuffix(ref, ".")))
	return internal
}

package failing

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// need is what the operator has said about a target, in the labels of its network.
type need int

const (
	unstated     need = iota
	optional          // it is not reported
	unlisted          // its network requires others
	required          // by its name
	requiredPort      // by its name and port
)

// entry is an item of problem.LabelOptional or problem.LabelRequired.
type entry struct {
	name string // a leading "*." stands for any labels
	port uint16 // 0 for all
}

// parseEntry leaves what it cannot read in the name, which then matches nothing.
func parseEntry(text string) (e entry) {
	e.name = strings.ToLower(text)
	if at, err := netip.ParseAddrPort(text); err == nil && at.Port() > 0 {
		return entry{at.Addr().String(), at.Port()}
	}
	host, port, _ := strings.Cut(e.name, ":")
	if n, err := strconv.ParseUint(port, 10, 16); err == nil && n > 0 {
		e = entry{host, uint16(n)}
	}
	if addr, err := netip.ParseAddr(e.name); err == nil {
		e.name = addr.String()
	}
	e.name = strings.TrimSuffix(e.name, ".")
	return e
}

func (e entry) hasName(name string) bool {
	return e.name == name || strings.HasPrefix(e.name, "*.") && strings.HasSuffix(name, e.name[1:])
}

// hasPort is also true for failing lookups, whose port is 0, because no port can be reached without the name.
func (e entry) hasPort(port uint16) bool { return e.port == 0 || port == 0 || e.port == port }

func (e entry) namesDestination(d destination) bool {
	return e.hasName(d.name) || "tasks."+e.name == d.name || e.name == d.name+"."+strings.ToLower(d.network)
}

// namesPlace reports whether e has any name of a place, and a port that leads to port there. A server does not
// see the name that its clients use, and their packets may already have a backend's address and target port.
func (e entry) namesPlace(p Place, port uint16) bool {
	isNamed := func(name string) bool {
		name = strings.ToLower(name)
		return e.namesDestination(destination{p.Network, name}) || entry{name: name}.hasName(e.name) // an alias may be a wildcard
	}
	for _, s := range p.services {
		isVIP := slices.ContainsFunc(s.VIPs, func(a netip.Addr) bool { return a.String() == e.name })
		leadsThere := func(sp overlay.ServicePort) bool { return sp.Port == e.port && sp.Target == port }
		if (isVIP || isNamed(s.Name) || slices.ContainsFunc(s.Aliases, isNamed)) && (e.hasPort(port) || slices.ContainsFunc(s.Ports, leadsThere)) {
			return true
		}
	}
	return p.record != nil && e.hasPort(port) && (isNamed(p.record.Workload) || slices.ContainsFunc(p.record.Names, isNamed))
}

// precision is higher for the narrower of two entries that match one target, and 0 for the zero entry. A port
// counts most, and a wildcard least.
func (e entry) precision() int {
	const exact = 1 << 10 // longer than any wildcard
	n := len(e.name)
	if n > 0 && e.name[0] != '*' {
		n = exact
	}
	return n + 2*exact*min(int(e.port), 1)
}

// narrowest returns the most precise of a label's entries that match, or the zero entry.
func narrowest(label []string, matches func(entry) bool) (best entry) {
	for _, text := range label {
		if e := parseEntry(text); e.precision() > best.precision() && matches(e) {
			best = e
		}
	}
	return best
}

// needOf returns what the labels say about a target, which has an address unless its lookups fail. The narrower
// entry decides, and else the required one. A destination outside the cluster belongs to all of the client's networks.
func (c Client) needOf(t target, addr netip.Addr, isInside bool) need {
	n := c.network(t.network)
	listed := n.Required
	if !isInside {
		for _, other := range c.Networks {
			listed = slices.Concat(listed, other.Required)
		}
	}

	var place Place
	if isInside && len(listed) > 0 {
		place, _ = c.Locate(addr)
	}
	isOptional := func(e entry) bool { return e.hasName(t.name) && (e.port == 0 || e.port == t.port) }
	isRequired := func(e entry) bool {
		return (e.namesDestination(t.destination) || e.name == addr.String()) && e.hasPort(t.port) || e.namesPlace(place, t.port)
	}
	switch opt, req := narrowest(n.Optional, isOptional), narrowest(listed, isRequired); {
	case n.IsSilenced || opt.precision() > req.precision():
		return optional
	case req.port != 0:
		return requiredPort
	case req.name != "":
		return required
	case len(n.Required) > 0:
		return unlisted
	}
	return unstated
}

// requires reports whether a network's label has a name in full. Programs try many names that a wildcard matches.
func (n Network) requires(name string) bool {
	return slices.ContainsFunc(n.Required, func(text string) bool {
		e := parseEntry(text)
		return !strings.HasPrefix(e.name, "*") && e.namesDestination(destination{n.Name, name})
	})
}

package failing

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"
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

// precision is higher for the narrower of two entries that match one target, and 0 for the zero entry.
func (e entry) precision() int { return 2*len(strings.TrimPrefix(e.name, "*")) + min(int(e.port), 1) }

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

	isOptional := func(e entry) bool { return e.hasName(t.name) && (e.port == 0 || e.port == t.port) }
	isRequired := func(e entry) bool {
		isNamed := e.hasName(t.name) || "tasks."+e.name == t.name || addr.IsValid() && e.name == addr.String()
		return isNamed && (e.port == 0 || t.port == 0 || e.port == t.port) // without its name, no port can be reached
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
	return slices.ContainsFunc(n.Required, func(text string) bool { return parseEntry(text).name == name })
}

package failing

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// Client is a local workload with a network namespace of its own.
type Client struct {
	Name string
	// Role is what its replicas and successors have in common.
	Role     string
	Networks []Network // never empty; the first has its default route
	// Locate says what is at an address. It reports false for one that is in none of Networks.
	Locate func(netip.Addr) (Place, bool)
	// Addrs returns the addresses that a name has in Networks.
	Addrs func(name string) []netip.Addr
}

// Network is a client's attachment.
type Network struct {
	Name     string
	Endpoint overlay.EndpointID
	Optional []string // the destinations in its label problem.LabelOptional
	// IsSilenced is set if the failures of the network, or of this client, are not reported.
	IsSilenced bool
}

// Place is an address in one of heddle's networks.
type Place struct {
	Network string
	Name    string // under which its holder is best known; "" if it has none
	Holder  Holder
	// Services are those that it belongs to, as their virtual IP or as a backend.
	Services []string
	// Generation changes when the holder, or a backend of its service, is replaced. It is 0 without a holder.
	Generation uint32
}

// destination is a name or an address, as the clients in one network know it.
type destination struct{ network, name string }

func (c Client) network(name string) Network {
	if i := slices.IndexFunc(c.Networks, func(n Network) bool { return n.Name == name }); i >= 0 {
		return c.Networks[i]
	}
	return c.Networks[0]
}

// readings returns what a name may stand for, in the order in which the resolver tries them.
func (c Client) readings(name string) (all []destination) {
	for _, n := range c.Networks {
		all = append(all, destination{n.Name, name})
	}
	for _, n := range c.Networks {
		if short, isQualified := strings.CutSuffix(name, "."+strings.ToLower(n.Name)); isQualified {
			all = append(all, destination{n.Name, short})
		}
	}
	return all
}

// addrsOf returns the addresses that a destination has now.
func (c Client) addrsOf(d destination) []netip.Addr {
	return c.Addrs(d.name + "." + strings.ToLower(d.network))
}

// isOptional reports whether the network's label names a destination, alone or with one port. A leading
// "*." stands for any labels.
func (n Network) isOptional(name, withPort string) bool {
	return slices.ContainsFunc(n.Optional, func(pattern string) bool {
		pattern = strings.TrimSuffix(strings.ToLower(pattern), ".")
		if suffix, isWildcard := strings.CutPrefix(pattern, "*"); isWildcard && strings.HasPrefix(suffix, ".") {
			return strings.HasSuffix(name, suffix)
		}
		return pattern == name || pattern == withPort
	})
}

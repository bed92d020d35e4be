package failing

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// Client is a local workload with a network namespace of its own.
type Client struct {
	Name string
	// Role is what its replicas and successors have in common.
	Role     string
	Networks []Network // never empty; the first has its default route
	// Requiring has all networks that require destinations. The client may have left one of them.
	Requiring []Network
	// Locate says what is at an address. It reports false for one that is in none of Networks.
	Locate func(netip.Addr) (Place, bool)
	// Addrs returns the addresses that a name has in Networks.
	Addrs func(name string) []netip.Addr
}

// Network is a client's attachment.
type Network struct {
	Name     string
	Endpoint overlay.EndpointID // empty in Client.Requiring
	// Optional and Required are the entries of its labels problem.LabelOptional and problem.LabelRequired.
	Optional, Required []string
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

	record   *overlay.Record
	services []*services.Service
}

// destination is a name or an address, as the clients in one network know it.
type destination struct{ network, name string }

func (c Client) network(name string) Network {
	for _, all := range [][]Network{c.Networks, c.Requiring} {
		if i := slices.IndexFunc(all, func(n Network) bool { return n.Name == name }); i >= 0 {
			return all[i]
		}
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

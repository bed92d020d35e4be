package localnet

import (
	"cmp"
	"encoding/hex"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// Pool4 is the pool of default IPv4 subnets, each a /24. It does not overlap the clusters' default
// pool.
var Pool4 = netip.MustParsePrefix("10.96.0.0/12")

// Prefix lengths of default subnets.
const (
	defaultBits4 = 24
	defaultBits6 = 64
)

// complete fills in the spec's subnets and gateways, avoiding the host's routes and other networks.
func (n *Networks) complete(
	spec overlay.NetworkSpec, routes []netip.Prefix,
) (overlay.NetworkSpec, error) {
	return ipam.Complete(spec, func(v4 bool, avoid []netip.Prefix) (netip.Prefix, error) {
		return n.freeSubnet(v4, 0, slices.Concat(avoid, routes))
	})
}

// Subnet returns a free subnet that overlaps neither the host's routes nor avoid. If bits is 0, it
// has the default size.
func (n *Networks) Subnet(v4 bool, bits int, avoid []netip.Prefix) (netip.Prefix, error) {
	routes, err := n.Routes()
	if err != nil {
		return netip.Prefix{}, err
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	return n.freeSubnet(v4, bits, slices.Concat(avoid, routes))
}

// freeSubnet returns the pool's first subnet that overlaps neither another network nor avoid.
func (n *Networks) freeSubnet(v4 bool, length int, avoid []netip.Prefix) (netip.Prefix, error) {
	pool, bits, example := Pool4, defaultBits4, "10.20.0.0/16"
	if !v4 {
		pool, bits, example = n.pool6(), defaultBits6, "fd00:20::/64"
	}

	p, ok := ipam.NextSubnet([]netip.Prefix{pool}, v4, cmp.Or(length, bits), n.usedAddrs(), avoid)
	if !ok {
		return p, overlay.Errorf(overlay.Exhausted,
			"no free subnet in %s that does not overlap this host's routes; specify one, for example --subnet %s",
			pool, example)
	}
	return p, nil
}

// usedAddrs returns the addresses of all networks.
func (n *Networks) usedAddrs() *ipam.Set {
	var used ipam.Set
	for _, network := range n.state.Networks {
		for _, subnet := range network.Subnets {
			used.Add(ipam.PrefixRange(subnet.Prefix))
		}
	}
	return &used
}

// pool6 returns the node's ULA prefix (RFC 4193), which is derived from its random ID.
func (n *Networks) pool6() netip.Prefix {
	b := [16]byte{0: 0xfd}
	_, _ = hex.Decode(b[1:6], []byte(n.self.ID[:10])) // an ID is 32 hex digits
	return netip.PrefixFrom(netip.AddrFrom16(b), 48)
}

// Address families, as indexes.
const (
	familyIPv4 = iota
	familyIPv6
	numFamilies
)

func family(ip netip.Addr) int {
	if ip.Is4() {
		return familyIPv4
	}
	return familyIPv6
}

// subnetsOfFamily returns a new slice with the subnets of family f.
func subnetsOfFamily(subnets []overlay.Subnet, f int) []overlay.Subnet {
	return slices.DeleteFunc(slices.Clone(subnets), func(s overlay.Subnet) bool {
		return family(s.Prefix.Addr()) != f
	})
}

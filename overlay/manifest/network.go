package manifest

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

type network = overlay.NetworkSpec

var networkKind = kind[network]{
	table: "network", noun: "network", limit: 10_000, identity: []string{"name"},
	defaults: network{Driver: overlay.DriverOverlay, IPv4: true},
	keys: []key[network]{
		valueKey("name", text, func(n *network) *string { return &n.Name }, parseName("network")),
		valueKey("driver", text, func(n *network) *string { return &n.Driver }, parseName("driver")).
			withDefault(overlay.DriverOverlay),
		{name: "scope", shape: text, set: setScope, get: func(n *network) []string { return valueIf(n.Shared, overlay.ScopeCluster) }},
		{name: "parent", shape: pairs, set: addParent, get: getParents},
		{name: "ipv4", shape: literal, set: setIPv4, get: func(n *network) []string { return valueIf(!n.IPv4, "false") }},
		valueKey("ipv6", literal, func(n *network) *bool { return &n.IPv6 }, parseBool),
		{name: "subnet", shape: list, set: addSubnet, get: perSubnet(func(s overlay.Subnet) netip.Prefix { return s.Prefix })},
		{name: "gateway", shape: list, set: setGateway, get: perSubnet(func(s overlay.Subnet) netip.Addr { return s.Gateway })},
		{name: "ip-range", shape: list, set: setRange, get: perSubnet(func(s overlay.Subnet) netip.Prefix { return s.Range })},
		{name: "aux-address", shape: pairs, set: addAux, get: getAux},
		valueKey("internal", literal, func(n *network) *bool { return &n.Internal }, parseBool),
		valueKey("encrypted", literal, func(n *network) *bool { return &n.Encrypted }, parseBool),
		{name: "opt", shape: pairs, set: addOption, get: getOptions},
		{name: "multicast", shape: literal, set: setMulticast, get: func(n *network) []string { return valueIf(n.HasMulticast(), "true") }},
		{name: "multicast-rate", shape: literal, set: setMulticastRate, get: getMulticastRate},
		setKey("allow-address", list, func(n *network) *[]netip.Addr { return &n.Allow.Addresses }, overlay.ParseAddr),
		setKey("allow-source", list, func(n *network) *[]netip.Prefix { return &n.Allow.Sources }, overlay.ParsePrefix),
		labelKey(func(n *network) *map[string]string { return &n.Labels }),
	},
	remedies: map[string]string{
		"policy":  "declare the policy in a [[policy]] table with the key network",
		"service": "declare each service in a [[service]] table with the key network",
		"options": `did you mean "opt"?`,
		"mtu":     `write it as opt = ["mtu=1400"]`,
	},
	finish: finishNetwork,
}

func finishNetwork(n *network) error {
	n.Options = overlay.Plain(n.Driver, n.Options)
	if n.Scope() != overlay.ScopeCluster {
		return fmt.Errorf(
			`driver %s creates a node-local network, which a file cannot declare; use overlay, or add scope = "cluster" for bridge, macvlan or ipvlan`,
			n.Driver)
	}
	if err := n.ValidateNew(); err != nil {
		return err
	}
	return cmp.Or(overlay.ValidateReserve(n.Labels), overlay.ValidateCloseAfter(n.Labels))
}

func valueIf(condition bool, value string) []string {
	if !condition {
		return nil
	}
	return []string{value}
}

func setScope(n *network, scope string) error {
	if scope != overlay.ScopeCluster {
		return fmt.Errorf("invalid scope %.40q: use cluster, or create a node-local network with `heddle network create`", scope)
	}
	n.Shared = n.Driver != overlay.DriverOverlay
	return nil
}

func setIPv4(n *network, value string) (err error) {
	n.IPv4, err = parseBool("ipv4", value)
	return err
}

func addParent(n *network, value string) error {
	node, link, hasNode := strings.Cut(strings.TrimSpace(value), "=")
	if !hasNode {
		node, link = overlay.OtherNodes, node
	}
	if strings.Contains(link, ",") {
		return fmt.Errorf(`invalid parent %.80q: use a list, as in ["node1=eth0", "en*"]`, value)
	}
	return setOnce((*map[string]string)(&n.Parents), node, link)
}

func getParents(n *network) []string {
	parents := toPairs(n.Parents)
	for i := range parents {
		parents[i] = strings.TrimPrefix(parents[i], overlay.OtherNodes+"=")
	}
	return parents
}

func addSubnet(n *network, value string) error {
	prefix, err := overlay.ParsePrefix("subnet", value)
	if err != nil {
		return err
	}

	subnet := overlay.Subnet{Prefix: prefix}
	n.Subnets = append(n.Subnets, subnet)
	n.IPv6 = n.IPv6 || prefix.Addr().Is6()
	return subnet.Validate()
}

// subnetWith returns the declared subnet that contains an address.
func subnetWith(n *network, a netip.Addr) (*overlay.Subnet, error) {
	i := slices.IndexFunc(n.Subnets, func(s overlay.Subnet) bool { return s.Prefix.Contains(a) })
	if i < 0 {
		return nil, fmt.Errorf("%s is not in any of the declared subnets; add a subnet that contains it", a)
	}
	return &n.Subnets[i], nil
}

func setGateway(n *network, value string) error {
	gateway, err := overlay.ParseAddr("gateway", value)
	if err != nil {
		return err
	}
	subnet, err := subnetWith(n, gateway)
	if err != nil {
		return err
	}

	if subnet.Gateway.IsValid() {
		return fmt.Errorf("%s and %s are both in subnet %s; give only one per subnet", subnet.Gateway, gateway, subnet.Prefix)
	}
	subnet.Gateway = gateway
	return nil
}

func setRange(n *network, value string) error {
	ipRange, err := overlay.ParsePrefix("ip-range", value)
	if err != nil {
		return err
	}
	ipRange = ipRange.Masked()
	subnet, err := subnetWith(n, ipRange.Addr())
	if err != nil {
		return err
	}

	if subnet.Range.IsValid() {
		return fmt.Errorf("%s and %s are both in subnet %s; give only one per subnet", subnet.Range, ipRange, subnet.Prefix)
	}
	subnet.Range = ipRange
	return nil
}

// perSubnet returns the get function for a field of the subnets.
func perSubnet[V interface{ IsValid() bool }](field func(overlay.Subnet) V) func(*network) []string {
	return func(n *network) (values []string) {
		for _, s := range n.Subnets {
			if v := field(s); v.IsValid() {
				values = append(values, fmt.Sprint(v))
			}
		}
		return values
	}
}

func addAux(n *network, value string) error {
	name, addr, ok := strings.Cut(value, "=")
	if !ok || name == "" {
		return fmt.Errorf("invalid aux-address %.80q: expected name=ip, such as router=10.20.0.9", value)
	}
	a, err := overlay.ParseAddr("aux-address", strings.TrimSpace(addr))
	if err != nil {
		return err
	}
	subnet, err := subnetWith(n, a)
	if err != nil {
		return err
	}
	return setOnce(&subnet.Aux, name, a)
}

// getAux omits the addresses that the managers have reserved for allow-address.
func getAux(n *network) (values []string) {
	for _, s := range n.Subnets {
		for _, name := range sortedKeys(s.Aux) {
			if a := s.Aux[name].String(); name != "allowed-"+a {
				values = append(values, name+"="+a)
			}
		}
	}
	return values
}

// isKey reports whether an option has a key of its own.
func isKey(option string) bool {
	return option == "encrypted" || option == overlay.OptionMulticast || option == overlay.OptionMulticastRate
}

func addOption(n *network, value string) error {
	name, v, ok := strings.Cut(value, "=")
	switch {
	case isKey(name):
		return fmt.Errorf("%s is a key of its own; move it out of opt", name)
	case !ok:
		return fmt.Errorf("invalid opt %.80q: expected key=value, such as mtu=1400", value)
	}
	return setOnce(&n.Options, name, v)
}

func getOptions(n *network) []string {
	return slices.DeleteFunc(toPairs(n.Options), func(pair string) bool {
		name, _, _ := strings.Cut(pair, "=")
		return isKey(name)
	})
}

func setMulticast(n *network, value string) error {
	on, err := parseBool("multicast", value)
	if on {
		*n, err = overlay.MulticastUpdate{Enable: &on}.Apply(*n)
	}
	return err
}

func setMulticastRate(n *network, value string) error {
	rate, err := overlay.ParseMulticastRate("multicast-rate", value)
	if err != nil {
		return err
	}
	if !n.HasMulticast() {
		return errors.New("the network does not carry multicast; add multicast = true, or remove the key")
	}
	*n, err = overlay.MulticastUpdate{Rate: rate}.Apply(*n)
	return err
}

func getMulticastRate(n *network) []string {
	rate := n.MulticastRate()
	return valueIf(rate != 0 && rate != overlay.DefaultMulticastRate, strconv.Itoa(rate))
}

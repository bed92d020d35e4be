package mismatch

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// Network compares a network with a spec whose parents are keyed by node name.
func Network(have overlay.NetworkRow, want overlay.NetworkSpec) (l List) {
	Value(&l, "--driver", have.Driver, want.Driver)
	Value(&l, "--scope", have.Scope, want.Scope())
	// An update can add an address family, with a subnet, but not remove one.
	l.updatableIf(want.IPv4, func() { Value(&l, "--ipv4", have.EnableIPv4, want.IPv4) })
	l.updatableIf(want.IPv6, func() { Value(&l, "--ipv6", have.EnableIPv6, want.IPv6) })
	Value(&l, "--internal", have.Internal, want.Internal)
	Value(&l, "--encrypted", have.Encrypted, want.Encrypted)
	l.subnets(have.IPAM.Config, want.Subnets)

	l.updatableIf(canUpdateOptions(have.Options, want), func() { Map(&l, "--opt", have.Options, want.Options) })
	keepsNodes := len(without(slices.Collect(maps.Keys(have.Parents)), slices.Collect(maps.Keys(want.Parents)))) == 0
	l.updatableIf(keepsNodes, func() { Map(&l, "--parent", have.Parents, want.Parents) })
	Value(&l, "--ipam-driver", have.IPAM.Driver, want.IPAM.Driver)
	Map(&l, "--ipam-opt", have.IPAM.Options, want.IPAM.Options)

	l.Updatable(func() {
		Set(&l, "--allow-address", have.Allow.Addresses, want.Allow.Addresses)
		Set(&l, "--allow-source", have.Allow.Sources, want.Allow.Sources)
		l.labels(have.Labels, want.Labels)
	})
	return l
}

// canUpdateOptions reports whether the options differ only in those that an update can set.
func canUpdateOptions(have map[string]string, want overlay.NetworkSpec) bool {
	canMove := have["parent"] != "" && want.Parent() != ""
	fixed := func(options map[string]string) map[string]string {
		options = maps.Clone(options)
		maps.DeleteFunc(options, func(key, _ string) bool {
			return key == overlay.OptionMulticast || key == overlay.OptionMulticastRate || (key == "parent" && canMove)
		})
		return options
	}
	return maps.Equal(fixed(have), fixed(want.Options))
}

// subnets compares the subnets of the address families for which want has any.
func (l *List) subnets(have []overlay.IPAMConfigRow, want []overlay.Subnet) {
	var havePrefixes, wantPrefixes []netip.Prefix
	requested := map[netip.Prefix]overlay.Subnet{}
	for _, s := range want {
		wantPrefixes = append(wantPrefixes, s.Prefix)
		requested[s.Prefix] = s
	}

	for _, h := range have {
		sameFamily := func(p netip.Prefix) bool { return p.Addr().Is4() == h.Subnet.Addr().Is4() }
		if slices.ContainsFunc(wantPrefixes, sameFamily) {
			havePrefixes = append(havePrefixes, h.Subnet)
		}

		if w, ok := requested[h.Subnet]; ok {
			IfGiven(l, "--gateway", h.Gateway, w.Gateway)
			Value(l, "--ip-range", h.IPRange, w.Range)
			Map(l, "--aux-address", withoutAdded(h.AuxiliaryAddresses, w.Aux, addedAuxAddresses), w.Aux)
		}
	}

	onlyAdds := len(without(havePrefixes, wantPrefixes)) == 0
	l.updatableIf(onlyAdds, func() { Set(l, "--subnet", havePrefixes, wantPrefixes) })
}

func (l *List) labels(have, want map[string]string) {
	Map(l, "--label", withoutAdded(have, want, addedLabels), want)
}

// Prefixes of the keys that heddle adds to an object by itself.
var (
	addedAuxAddresses = []string{"this-host-", "allowed-"}
	addedLabels       = []string{"docker.", overlay.LabelOwner, overlay.LabelSavedMulticastRate}
)

// withoutAdded returns have without the keys that start with one of the prefixes and are not in want.
func withoutAdded[T any](have, want map[string]T, prefixes []string) map[string]T {
	have = maps.Clone(have)
	maps.DeleteFunc(have, func(key string, _ T) bool {
		_, isRequested := want[key]
		isAdded := slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(key, p) })
		return isAdded && !isRequested
	})
	return have
}

package containerengine

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// composeHash is the label by which Compose detects that a network's definition has changed.
const composeHash = "com.docker.compose.config-hash"

// differences lists the settings in which a network that was just created through Docker differs
// from the existing network of the same name. Labels are not compared, since they can be updated.
func differences(requested overlay.Network, inEngine Network, existing overlay.Network) (out []string) {
	compare := func(setting string, want, have any) {
		if want != have {
			out = append(out, fmt.Sprintf("%s: %#v instead of %#v", setting, want, have))
		}
	}
	compare("driver", requested.Driver, existing.Driver)
	compare("internal", requested.Internal, existing.Internal)
	compare("encrypted", requested.Encrypted, existing.Encrypted)
	extended := docker.Changed(existing.Labels, docker.ChangedSubnets) // perhaps by another family
	compare("IPv4", requested.IPv4, existing.IPv4 && (requested.IPv4 || !extended))
	compare("IPv6", requested.IPv6, existing.IPv6 && (requested.IPv6 || !extended))
	compare("interface prefix", requested.Labels[docker.LabelInterfacePrefix], existing.Labels[docker.LabelInterfacePrefix])
	options := slices.Concat(slices.Collect(maps.Keys(requested.Options)), slices.Collect(maps.Keys(existing.Options)))
	slices.Sort(options)
	hash := inEngine.Labels[composeHash]
	sameDefinition := hash != "" && hash == existing.Labels[composeHash]
	keepsMulticast := docker.Changed(existing.Labels, docker.ChangedMulticast) && (sameDefinition || !requested.HasMulticast())
	for _, name := range slices.Compact(options) {
		isMulticast := name == overlay.OptionMulticast || name == overlay.OptionMulticastRate
		if !isMulticast || !keepsMulticast && !takesMulticast(requested, existing) {
			compare(name, requested.Options[name], existing.Options[name])
		}
	}
	// Docker's own IPAM driver does not say whether it chose a subnet. With the same Compose
	// definition, subnets can differ only if it did.
	if sameDefinition {
		return out
	}
	automatic := strings.Fields(requested.Labels[docker.LabelAutoSubnets])
	for _, s := range requested.Subnets {
		if slices.Contains(automatic, s.Prefix.String()) {
			continue
		}
		have, ok := existing.SubnetOf(s.Prefix.Addr())
		if !ok || have.Prefix != s.Prefix {
			out = append(out, "subnet: "+s.Prefix.String())
			continue
		}
		for _, c := range inEngine.IPAM.Config { // Docker's IPAM driver does not pass the range on
			if c.Subnet == s.Prefix.String() && c.IPRange != "" && inEngine.IPAM.Driver != Driver {
				compare("IP range", c.IPRange, have.Range.String())
			}
		}
		if s.Range != have.Range && (inEngine.IPAM.Driver == Driver || !have.Range.IsValid()) {
			out = append(out, "IP range of "+s.Prefix.String())
		}
		if s.Gateway != have.Gateway {
			out = append(out, "gateway: "+s.Gateway.String())
		}
		if !maps.Equal(s.Aux, have.Aux) {
			out = append(out, "auxiliary addresses of "+s.Prefix.String())
		}
	}
	return out
}

// takesMulticast reports whether the existing network is to get the requested multicast settings.
// Those that were set with heddle stay.
func takesMulticast(requested, existing overlay.Network) bool {
	return requested.HasMulticast() && existing.Labels[docker.LabelNetwork] != "" &&
		!docker.Changed(existing.Labels, docker.ChangedMulticast)
}

// userLabels returns a network's labels without those that heddle keeps for itself.
func userLabels(labels map[string]string) map[string]string {
	labels = maps.Clone(labels)
	maps.DeleteFunc(labels, func(key, _ string) bool { return docker.IsBookkeeping(key) })
	return labels
}

// networkLabels returns those labels of an engine's network that fit beside heddle's own.
func networkLabels(n Network) map[string]string {
	const room = overlay.MaxLabels - maxUsers - 8
	labels := fitLabels(userLabels(n.Labels))
	keys := slices.Sorted(maps.Keys(labels))
	for _, key := range keys[min(room, len(keys)):] {
		delete(labels, key)
	}
	// Without its hash, Compose on other hosts would not notice a changed definition.
	if hash := n.Labels[composeHash]; hash != "" && overlay.ValidateLabel(composeHash, hash) == nil {
		labels[composeHash] = hash
	}
	return labels
}

// relabel returns the update that gives an existing network the labels of its duplicate, and
// reports whether that changes anything.
func relabel(existing overlay.Network, duplicate Network) (u overlay.NetworkUpdate, changed bool) {
	u.Labels = networkLabels(duplicate)
	have := userLabels(existing.Labels)
	allFromDocker := existing.Labels[docker.LabelNetwork] != "" && !docker.Changed(existing.Labels, docker.ChangedLabels)
	for _, key := range slices.Sorted(maps.Keys(have)) {
		if _, kept := u.Labels[key]; !kept && allFromDocker {
			u.DropLabels = append(u.DropLabels, key)
		}
	}
	maps.DeleteFunc(u.Labels, func(key, value string) bool {
		old, ok := have[key]
		return ok && old == value
	})
	return u, len(u.Labels)+len(u.DropLabels) > 0
}

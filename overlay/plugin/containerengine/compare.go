package containerengine

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// diffList describes the settings in which a requested network differs from an existing one.
type diffList []string

func (d *diffList) add(difference string) { *d = append(*d, difference) }

func (d *diffList) compare(setting string, requested, existing any) {
	if requested != existing {
		d.add(fmt.Sprintf("%s: %#v instead of %#v", setting, requested, existing))
	}
}

// differences lists the settings in which a network that was just created through Docker differs
// from the existing network of the same name. Labels are not compared, since they can be updated.
func differences(requested overlay.Network, inEngine Network, existing overlay.Network) []string {
	var diffs diffList
	diffs.compare("driver", requested.Driver, existing.Driver)
	diffs.compare("internal", requested.Internal, existing.Internal)
	diffs.compare("encrypted", requested.Encrypted, existing.Encrypted)

	// An address family that was added with heddle is not a difference.
	hasAddedSubnets := docker.Changed(existing.Labels, docker.ChangedSubnets)
	diffs.compare("IPv4", requested.IPv4, existing.IPv4 && (requested.IPv4 || !hasAddedSubnets))
	diffs.compare("IPv6", requested.IPv6, existing.IPv6 && (requested.IPv6 || !hasAddedSubnets))
	diffs.compare("interface prefix",
		requested.Labels[docker.LabelInterfacePrefix], existing.Labels[docker.LabelInterfacePrefix])

	hash := inEngine.Labels[composelabel.ConfigHash]
	sameDefinition := hash != "" && hash == existing.Labels[composelabel.ConfigHash]
	diffs.compareOptions(requested, existing, sameDefinition)

	// Docker's own IPAM driver does not say whether it chose a subnet. With the same Compose
	// definition, subnets can differ only if it did.
	if sameDefinition {
		return diffs
	}
	automatic := strings.Fields(requested.Labels[docker.LabelAutoSubnets])
	for _, s := range requested.Subnets {
		if !slices.Contains(automatic, s.Prefix.String()) {
			diffs.compareSubnet(s, inEngine, existing)
		}
	}
	return diffs
}

// compareOptions compares the driver options. It skips the multicast options if the existing
// network keeps those that were set with heddle, or is to get the requested ones.
func (d *diffList) compareOptions(requested, existing overlay.Network, sameDefinition bool) {
	keepsMulticast := docker.Changed(existing.Labels, docker.ChangedMulticast) &&
		(sameDefinition || !requested.HasMulticast())
	skipMulticast := keepsMulticast || takesMulticast(requested, existing)

	names := slices.Collect(maps.Keys(requested.Options))
	names = slices.AppendSeq(names, maps.Keys(existing.Options))
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		isMulticast := name == overlay.OptionMulticast || name == overlay.OptionMulticastRate
		if isMulticast && skipMulticast {
			continue
		}
		d.compare(name, requested.Options[name], existing.Options[name])
	}
}

// compareSubnet compares a subnet that the user has requested with the existing network's.
func (d *diffList) compareSubnet(requested overlay.Subnet, inEngine Network, existing overlay.Network) {
	prefix := requested.Prefix.String()
	current, ok := existing.SubnetOf(requested.Prefix.Addr())
	if !ok || current.Prefix != requested.Prefix {
		d.add("subnet: " + prefix)
		return
	}

	// Docker's own IPAM driver does not pass the range on, so it is read from the engine.
	usesHeddleIPAM := inEngine.IPAM.Driver == Driver
	for _, config := range inEngine.IPAM.Config {
		if !usesHeddleIPAM && config.Subnet == prefix && config.IPRange != "" {
			d.compare("IP range", config.IPRange, current.Range.String())
		}
	}
	if requested.Range != current.Range && (usesHeddleIPAM || !current.Range.IsValid()) {
		d.add("IP range of " + prefix)
	}

	if requested.Gateway != current.Gateway {
		d.add("gateway: " + requested.Gateway.String())
	}
	if !maps.Equal(requested.Aux, current.Aux) {
		d.add("auxiliary addresses of " + prefix)
	}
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
	const maxOtherBookkeeping = 8 // labels of heddle's other than the usage labels
	const room = overlay.MaxLabels - maxUsers - maxOtherBookkeeping
	labels := fitLabels(userLabels(n.Labels))
	keys := slices.Sorted(maps.Keys(labels))
	for _, key := range keys[min(room, len(keys)):] {
		delete(labels, key)
	}

	// Without its hash, Compose on other hosts would not notice a changed definition.
	if hash := n.Labels[composelabel.ConfigHash]; hash != "" && overlay.ValidateLabel(composelabel.ConfigHash, hash) == nil {
		labels[composelabel.ConfigHash] = hash
	}
	return labels
}

// relabel returns the update that gives an existing network the labels of its duplicate, and
// reports whether that changes anything.
func relabel(existing overlay.Network, duplicate Network) (update overlay.NetworkUpdate, changed bool) {
	update.Labels = networkLabels(duplicate)
	current := userLabels(existing.Labels)

	allFromDocker := existing.Labels[docker.LabelNetwork] != "" &&
		!docker.Changed(existing.Labels, docker.ChangedLabels)
	for _, key := range slices.Sorted(maps.Keys(current)) {
		if _, kept := update.Labels[key]; !kept && allFromDocker {
			update.DropLabels = append(update.DropLabels, key)
		}
	}

	maps.DeleteFunc(update.Labels, func(key, value string) bool {
		old, ok := current[key]
		return ok && old == value
	})
	return update, len(update.Labels)+len(update.DropLabels) > 0
}

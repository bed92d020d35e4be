package docker

import (
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// LabelChanged lists the kinds of settings that were changed with heddle in a network that was
// created through Docker. Docker could not create the network again with them.
const LabelChanged = "docker.changed"

// The kinds of settings in LabelChanged.
const (
	ChangedLabels    = "labels"
	ChangedMulticast = "multicast"
	ChangedParents   = "parents"
	ChangedSubnets   = "subnets"
)

// Changed reports whether a network's LabelChanged lists a kind of setting.
func Changed(labels map[string]string, kind string) bool {
	return slices.Contains(strings.Fields(labels[LabelChanged]), kind)
}

// RecordChange extends a user's update of a network with the given labels, so that it maintains
// LabelChanged.
func RecordChange(labels map[string]string, u overlay.NetworkUpdate) overlay.NetworkUpdate {
	if labels[LabelNetwork] == "" || slices.Contains(u.DropLabels, LabelChanged) {
		return u
	}

	isUsers := func(key string) bool { return !overlay.IsOwnerLabel(key) }
	isChanged := map[string]bool{
		ChangedLabels:    slices.ContainsFunc(slices.Collect(maps.Keys(u.Labels)), isUsers),
		ChangedMulticast: u.Multicast != overlay.MulticastUpdate{},
		ChangedParents:   len(u.Parents) > 0,
		ChangedSubnets:   len(u.Subnets) > 0,
	}
	kinds := strings.Fields(labels[LabelChanged])
	for kind, changed := range isChanged {
		if changed && !slices.Contains(kinds, kind) {
			kinds = append(kinds, kind)
		}
	}
	if len(kinds) == 0 {
		return u
	}

	slices.Sort(kinds)
	updated := map[string]string{LabelChanged: strings.Join(kinds, " ")}
	maps.Copy(updated, u.Labels)
	u.Labels = updated
	return u
}

// addedSettings names what was added to a network with heddle, other than a policy. Services, egress
// IPs and devices are left out, because the managers refuse to remove a network that has any.
func addedSettings(n overlay.NetworkRow) []string {
	added := strings.Fields(n.Labels[LabelChanged])
	if !n.Allow.IsZero() {
		added = append(added, "allowed addresses")
	}
	return added
}

// ProvisionalName returns the name that a network created through Docker has until the engine's
// name for it is known.
func ProvisionalName(dockerID string) string { return "docker-" + dockerID[:min(len(dockerID), 12)] }

// IsUnnamed reports whether a network that was created through Docker still has its provisional name.
func IsUnnamed(n overlay.Network) bool {
	dockerID := n.Labels[LabelNetwork]
	return dockerID != "" && n.Name == ProvisionalName(dockerID)
}

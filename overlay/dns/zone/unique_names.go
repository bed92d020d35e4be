package zone

import (
	"cmp"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// One Compose file gives its containers the same names on every host, but software that discovers its
// peers through PTR records needs a name for each of them.

var containerID = regexp.MustCompile(`^[0-9a-f]{12}$`)

// uniqueName returns a name that only one workload has: its own, an alias, its container's ID, or else its
// address name.
func (z *Zone) uniqueName(r *overlay.Record) string {
	if z.isOnlyHolder(r, r.Workload) {
		return r.Workload
	}

	id := ""
	for _, alias := range slices.Sorted(slices.Values(r.Names)) {
		if !z.isOnlyHolder(r, alias) || z.hasService(strings.ToLower(alias)) || strings.Contains(alias, ".") {
			continue
		}
		if !containerID.MatchString(alias) {
			return alias
		}
		id = alias
	}
	return cmp.Or(id, addressName(r))
}

// isOnlyHolder compares addresses, because a migrating virtual machine has two records.
func (z *Zone) isOnlyHolder(r *overlay.Record, name string) bool {
	for other := range z.recordsNamed(strings.ToLower(name)) {
		if !overlap(other.IPs, r.IPs) {
			return false
		}
	}
	return true
}

// addressName returns a name such as 10-1-0-2.web.
func addressName(r *overlay.Record) string {
	return strings.NewReplacer(".", "-", ":", "-").Replace(r.IPs[0].StringExpanded()) + "." + r.Workload
}

// recordByAddressName is the inverse of addressName. It returns nil for any other name.
func (z *Zone) recordByAddressName(name string) *overlay.Record {
	label, _, _ := strings.Cut(name, ".")
	var ip netip.Addr
	switch strings.Count(label, "-") {
	case 3:
		ip, _ = netip.ParseAddr(strings.ReplaceAll(label, "-", "."))
	case 7:
		ip, _ = netip.ParseAddr(strings.ReplaceAll(label, "-", ":"))
	default:
		return nil
	}

	if r := z.RecordAt(ip); r != nil && strings.EqualFold(addressName(r), name) {
		return r
	}
	return nil
}

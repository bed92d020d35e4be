package ipam

import "github.com/heddle-net/heddle/overlay"

// CheckSharedParent returns an error if the two networks have the same parent interface and either
// cannot coexist on it or allocate overlapping addresses.
func CheckSharedParent(spec, other overlay.NetworkSpec) error {
	link := spec.SharedLink(other)
	switch {
	case link == "":
		return nil
	case other.Driver != spec.Driver:
		return overlay.Errorf(overlay.InUse,
			"interface %s is in use by %s network %s and cannot also carry a %s network; use driver %s, or a separate VLAN (parent %s.10)",
			link, other.Driver, other.Name, spec.Driver, other.Driver, link)
	case other.Driver == overlay.DriverIPvlan && (other.Mode() != spec.Mode() || other.Flag() != spec.Flag()):
		return overlay.Errorf(overlay.InUse,
			"interface %s is in use by ipvlan network %s with mode=%s and flag=%s; use the same mode and flag, or a separate VLAN (parent %s.10)",
			link, other.Name, other.Mode(), other.Flag(), link)
	}

	for _, existing := range other.Subnets {
		for _, requested := range spec.Subnets {
			if Leasable(existing).overlaps(Leasable(requested)) {
				return overlay.Errorf(overlay.InUse,
					"network %s already allocates addresses from %s on %s; give the networks disjoint ranges with --ip-range",
					other.Name, requested.Prefix, link)
			}
		}
	}
	return nil
}

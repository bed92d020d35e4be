package ipam

import "github.com/heddle-net/heddle/overlay"

// CheckSharedParent returns an error if the two networks have the same parent interface and either
// cannot coexist on it or allocate overlapping addresses.
func CheckSharedParent(spec, o overlay.NetworkSpec) error {
	link := spec.SharedLink(o)
	switch {
	case link == "":
		return nil
	case o.Driver != spec.Driver:
		return overlay.Errorf(overlay.InUse,
			"interface %s is in use by %s network %s and cannot also carry a %s network; use driver %s, or a separate VLAN (parent %s.10)",
			link, o.Driver, o.Name, spec.Driver, o.Driver, link)
	case o.Driver == overlay.DriverIPvlan && (o.Mode() != spec.Mode() || o.Flag() != spec.Flag()):
		return overlay.Errorf(overlay.InUse,
			"interface %s is in use by ipvlan network %s with mode=%s and flag=%s; use the same mode and flag, or a separate VLAN (parent %s.10)",
			link, o.Name, o.Mode(), o.Flag(), link)
	}
	for _, a := range o.Subnets {
		for _, b := range spec.Subnets {
			if Leasable(a).overlaps(Leasable(b)) {
				return overlay.Errorf(overlay.InUse,
					"network %s already allocates addresses from %s on %s; give the networks disjoint ranges with --ip-range", o.Name, b.Prefix,
					link)
			}
		}
	}
	return nil
}

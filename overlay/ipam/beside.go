package ipam

import "github.com/heddle-net/heddle/overlay"

// Beside refuses a network that can't stand on the same link as another one, or gives out its
// addresses there, too.
func Beside(spec, o overlay.NetworkSpec) error {
	link := spec.SharedLink(o)
	switch {
	case link == "":
		return nil
	case o.Driver != spec.Driver:
		return overlay.Errorf(overlay.InUse,
			"link %s has %s network %s on it, beside which no %s network can stand; use driver %s, or a VLAN of its own (parent %s.10)",
			link, o.Driver, o.Name, spec.Driver, o.Driver, link)
	case o.Driver == overlay.DriverIPvlan && (o.Mode() != spec.Mode() || o.Flag() != spec.Flag()):
		return overlay.Errorf(overlay.InUse,
			"link %s has ipvlan network %s on it, with mode=%s and flag=%s, and a link has one of each; use the same, or a VLAN of its own (parent %s.10)",
			link, o.Name, o.Mode(), o.Flag(), link)
	}
	for _, a := range o.Subnets {
		for _, b := range spec.Subnets {
			if Leasable(a).overlaps(Leasable(b)) {
				return overlay.Errorf(overlay.InUse,
					"network %s gives out addresses of %s on %s, too; give the networks different parts of it with --ip-range", o.Name, b.Prefix,
					link)
			}
		}
	}
	return nil
}

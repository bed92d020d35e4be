package ipam

import (
	"cmp"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Update returns the validated spec with u applied. New subnets are appended to the existing ones.
func Update(spec overlay.NetworkSpec, u overlay.NetworkUpdate) (overlay.NetworkSpec, error) {
	spec.Name = cmp.Or(u.Name, spec.Name)
	var err error
	if spec.Labels, err = overlay.Relabelled(spec.Labels, u.DropLabels, u.Labels); err != nil {
		return spec, err
	}
	if spec, err = u.Multicast.Apply(spec); err != nil {
		return spec, err
	}

	if len(u.Parents) > 0 {
		parents := maps.Clone(spec.Parents)
		if parents == nil {
			parents = overlay.Parents{}
		}
		maps.Copy(parents, u.Parents)
		spec.Parents = parents
	}

	firstNew := len(spec.Subnets)
	spec.Subnets = append(slices.Clip(spec.Subnets), u.Subnets...)
	for i := firstNew; i < len(spec.Subnets); i++ {
		s := &spec.Subnets[i]
		if s.Prefix.IsValid() && !s.Gateway.IsValid() {
			s.Gateway = Gateway(*s)
		}
		spec.IPv6 = spec.IPv6 || s.Prefix.Addr().Is6()
		spec.IPv4 = spec.IPv4 || s.Prefix.Addr().Is4()
	}

	if !u.Allow.IsZero() || !u.Disallow.IsZero() {
		spec.Allow = spec.Allow.Without(u.Disallow).With(u.Allow)
		spec = reserveAllowed(spec)
		if err := spec.Allow.In(spec.Subnets); err != nil {
			return spec, err
		}
	}
	return spec, spec.Validate()
}

package state

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// UpdateParams changes the cluster's settings. Apply returns a [ParamsResult].
type UpdateParams struct {
	AddPools []netip.Prefix `json:"addPools"`
	// Publishable replaces the current list unless it is nil. Level 6.
	Publishable overlay.PortList `json:"publishable,omitzero"`
	// RotateKeys and RotateCA replace the current intervals unless they are 0. Level 7.
	RotateKeys overlay.Cycle `json:"rotateKeys,omitzero"`
	RotateCA   overlay.Cycle `json:"rotateCA,omitzero"`
	// TransitSubnet replaces the current one if it is set. Level 10.
	TransitSubnet netip.Prefix `json:"transitSubnet,omitzero"`
	// ReadOnlyWorkers replaces the current setting unless it is nil. Level 10.
	ReadOnlyWorkers *bool `json:"readOnlyWorkers,omitempty"`
}

func (c UpdateParams) requirements() []requirement {
	return []requirement{
		{6, c.Publishable != nil, "listing the ports that workers may publish"},
		{7, c.RotateKeys != 0 || c.RotateCA != 0, "rotating keys on a schedule"},
		{overlay.CoexistenceLevel, c.TransitSubnet.IsValid(), overlay.ChangingTransit},
		{overlay.ReadOnlyWorkersLevel, c.ReadOnlyWorkers != nil, overlay.SettingReadOnlyWorkers},
	}
}

func (c UpdateParams) apply(t *tables, _ uint64) (ref, error) {
	next := t.cluster
	next.Params.Pools = slices.Clip(next.Params.Pools)
	for _, p := range c.AddPools {
		for _, old := range next.Params.Pools {
			if old.Overlaps(p) {
				return ref{}, overlay.Errorf(overlay.Exists,
					"address pool %s overlaps the existing pool %s; choose another", p, old)
			}
		}
		next.Params.Pools = append(next.Params.Pools, p)
	}
	if err := checkPools(next.Params); err != nil {
		return ref{}, err
	}
	next.Params.TransitSubnet = cmp.Or(c.TransitSubnet, next.Params.TransitSubnet)
	if err := checkTransit(next.Params); err != nil {
		return ref{}, err
	}
	if c.TransitSubnet.IsValid() {
		if err := t.checkNewTransit(c.TransitSubnet); err != nil {
			return ref{}, err
		}
	}
	for _, err := range []error{
		c.Publishable.Validate(), c.RotateKeys.Validate(), c.RotateCA.Validate(),
	} {
		if err != nil {
			return ref{}, err
		}
	}
	if c.Publishable != nil {
		next.Params.Publishable = c.Publishable
	}
	next.Params.RotateKeys = cmp.Or(c.RotateKeys, next.Params.RotateKeys)
	next.Params.RotateCA = cmp.Or(c.RotateCA, next.Params.RotateCA)
	if c.ReadOnlyWorkers != nil {
		next.Params.ReadOnlyWorkers = *c.ReadOnlyWorkers
	}
	if len(c.AddPools) > 0 || c.Publishable != nil || c.RotateKeys != 0 || c.RotateCA != 0 ||
		c.TransitSubnet.IsValid() || c.ReadOnlyWorkers != nil {
		t.setCluster(next)
		t.changed(key{table: tParams})
	}
	return ref{}, nil
}

// checkPools returns an error if a pool cannot be divided into valid subnets.
func checkPools(params overlay.Params) error {
	if len(params.Pools) > 64 {
		return overlay.Errorf(overlay.Invalid, "too many address pools (%d); use at most 64",
			len(params.Pools))
	}
	for _, p := range params.Pools {
		bits, limit := params.PoolBits4, 30
		if p.Addr().Is6() {
			bits, limit = params.PoolBits6, 126
		}
		if !p.IsValid() || p.Addr().Is4In6() || p != p.Masked() || bits < p.Bits() || bits > limit {
			return overlay.Errorf(overlay.Invalid,
				"address pool %s cannot be divided into /%d subnets; use a mask length between the pool's and %d",
				p, bits, limit)
		}
		first := overlay.NetworkSpec{
			Name: "pool", Driver: overlay.DriverOverlay, IPv4: true, IPv6: true,
			Subnets: []overlay.Subnet{{Prefix: netip.PrefixFrom(p.Addr(), bits)}},
		}
		if err := first.Validate(); err != nil {
			return overlay.Errorf(overlay.Invalid, "address pool %s: %w", p, err)
		}
	}
	return nil
}

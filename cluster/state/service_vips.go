package state

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// chooseVIPs returns the virtual IPs of a new service: the requested ones, plus the highest free
// address of each other family that the network has. Leases are allocated from the low end.
func (t *tables) chooseVIPs(n *network, spec overlay.ServiceSpec, now int64) ([]netip.Addr, error) {
	if spec.Mode != overlay.ModeVIP {
		return nil, nil
	}

	var vips []netip.Addr
	for _, v4 := range []bool{true, false} {
		inFamily := func(a netip.Addr) bool { return a.Is4() == v4 }
		if i := slices.IndexFunc(spec.VIPs, inFamily); i >= 0 {
			if err := t.checkRequestedVIP(n, spec.VIPs[i], now); err != nil {
				return nil, err
			}
			vips = append(vips, spec.VIPs[i])
			continue
		}

		subnets := n.subnets(v4)
		if len(subnets) == 0 {
			continue
		}
		vip, ok := t.pools[n.def.ID].highestFree(subnets, n.cooling, now)
		if !ok {
			return nil, errExhausted(n.def, v4)
		}
		vips = append(vips, vip)
	}
	return vips, nil
}

// checkRequestedVIP returns an error if a requested virtual IP is not free.
func (t *tables) checkRequestedVIP(n *network, a netip.Addr, now int64) error {
	if _, err := t.checkRequested("", n, a); err != nil {
		return err
	}

	for _, c := range n.cooling {
		if remaining := c.Until - now; remaining > 0 && grantsContain(c.asGrants(), a) {
			return overlay.Errorf(overlay.Exists,
				"address %s of network %s was just released by an endpoint and may still be cached; choose another, or try again in %d s",
				a, n.def.Name, remaining)
		}
	}
	return nil
}

// CooldownTime returns the value of CreateService.Now. That is now, unless a clock that was ahead has dated
// the cooldown of a requested address, which would then be refused for as long.
func (v *View) CooldownTime(id overlay.NetworkID, vips []netip.Addr, now int64) int64 {
	n, end := v.networks[id], now
	if n == nil {
		return now
	}
	for _, c := range n.cooling {
		isRequested := slices.ContainsFunc(vips, func(a netip.Addr) bool { return grantsContain(c.asGrants(), a) })
		if isRequested && c.Until > now+2*cooldownSeconds {
			end = max(end, c.Until)
		}
	}
	return end
}

// endVIPCooldown ends the cooldown of a new service's addresses.
func (t *tables) endVIPCooldown(s *overlay.Service, now int64) {
	n := t.networks.rows[s.Network]
	if len(n.cooling) == 0 {
		return
	}

	next := *n
	next.cooling = t.pools[s.Network].endCooldown(n.cooling, singleRanges(s.VIPs), now)
	t.networks.edit()[s.Network] = &next
}

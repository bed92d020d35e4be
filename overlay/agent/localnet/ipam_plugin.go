package localnet

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// IPAM is a third-party plugin that allocates subnets and addresses. It applies its own timeouts. A
// release that the plugin rejects counts as successful.
type IPAM interface {
	// RequestPool requests the subnet s, or any subnet of the family if s.Prefix is not set. It
	// returns the plugin's pool ID and the subnet with its gateway. On failure, nothing stays
	// allocated.
	RequestPool(
		s overlay.Subnet, v4 bool, options map[string]string,
	) (pool string, subnet overlay.Subnet, err error)

	// ReleasePool releases a subnet with its gateway and auxiliary addresses.
	ReleasePool(pool string, s overlay.Subnet) error

	// RequestAddress requests a specific address, or any if requested is not set. mac is the MAC
	// address that will use it, if known.
	RequestAddress(pool string, requested netip.Addr, mac overlay.MAC) (netip.Addr, error)
	ReleaseAddress(pool string, a netip.Addr) error

	// Replay restores a subnet and its addresses in a plugin that requires replay after a restart.
	// It returns the current pool ID.
	Replay(
		pool string, s overlay.Subnet, options map[string]string, allocated []netip.Addr,
	) (newPool string, err error)
}

// requestPools fills in a spec's subnets from its IPAM plugin: the specified ones, and one for each
// enabled family that has none. It returns the pool IDs in the same order.
func (n *Networks) requestPools(
	spec overlay.NetworkSpec,
) (_ overlay.NetworkSpec, pools []string, err error) {
	driver, err := n.IPAM(spec.IPAM.Driver)
	if err != nil {
		return spec, nil, err
	}

	specified := spec.Subnets
	spec.Subnets = nil
	for f, enabled := range []bool{spec.IPv4, spec.IPv6} {
		requests := subnetsOfFamily(specified, f)
		if enabled && len(requests) == 0 {
			requests = []overlay.Subnet{{}}
		}
		for _, s := range requests {
			pool, subnet, err := n.requestPool(driver, spec, s, f == familyIPv4)
			if err != nil {
				n.abandonPools(spec, pools)
				return spec, nil, err
			}
			pools = append(pools, pool)
			spec.Subnets = append(spec.Subnets, subnet)
		}
	}
	return spec, pools, nil
}

// abandonPools releases the subnets of a network that could not be created. It ignores errors, because
// the caller reports the original one.
func (n *Networks) abandonPools(spec overlay.NetworkSpec, pools []string) {
	_ = n.releaseAll(Network{Network: overlay.Network{NetworkSpec: spec}, Pools: pools})
}

// maxPools limits how many conflicting subnets are requested from an IPAM plugin.
const maxPools = 32

// requestPool requests a subnet from the plugin. A subnet that the plugin chooses must not overlap
// the host's routes or other networks, unless the network is on an existing segment. Conflicting
// subnets are held until the end, so that the plugin does not offer them again.
func (n *Networks) requestPool(
	driver IPAM, spec overlay.NetworkSpec, requested overlay.Subnet, v4 bool,
) (pool string, subnet overlay.Subnet, err error) {
	routes, err := n.Routes()
	if err != nil {
		return "", subnet, err
	}

	onExistingSegment := spec.IsOnHostSegment() && !spec.IsReachedByRoutes()
	mayOverlap := requested.Prefix.IsValid() || onExistingSegment
	for range maxPools {
		pool, subnet, err = driver.RequestPool(requested, v4, spec.IPAM.Options)
		if err != nil || mayOverlap || n.isFree(subnet.Prefix, routes) {
			return pool, subnet, err
		}
		defer driver.ReleasePool(pool, subnet) // best effort
	}
	return "", subnet, overlay.Errorf(overlay.Exhausted,
		"IPAM driver %s offers only subnets that overlap this host's routes or networks, most recently %s; specify a subnet with --subnet",
		spec.IPAM.Driver, subnet.Prefix)
}

// isFree reports whether p overlaps neither the routes nor an existing network.
func (n *Networks) isFree(p netip.Prefix, routes []netip.Prefix) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	_, free := ipam.NextSubnet([]netip.Prefix{p}, p.Addr().Is4(), p.Bits(), n.usedAddrs(), routes)
	return free
}

// releaseAll releases a network's addresses and subnets to its IPAM plugin. A missing plugin is not
// an error.
func (n *Networks) releaseAll(network Network) error {
	if len(network.Pools) == 0 {
		return nil
	}
	driver, err := n.IPAM(network.IPAM.Driver)
	if overlay.KindOf(err) == overlay.NotFound {
		return nil
	}
	if err != nil {
		return err
	}

	if _, err := releaseAddrs(driver, network, addrsIn(network.Grants)); err != nil {
		return err
	}
	for i, pool := range network.Pools {
		if err := driver.ReleasePool(pool, network.Subnets[i]); err != nil {
			return err
		}
	}
	return nil
}

// releaseAddrs releases addresses until the first error, and returns those that were released.
func releaseAddrs(driver IPAM, network Network, all []netip.Addr) (released []netip.Addr, err error) {
	for _, ip := range all {
		i := slices.IndexFunc(network.Subnets, func(s overlay.Subnet) bool { return s.Prefix.Contains(ip) })
		if err := driver.ReleaseAddress(network.Pools[i], ip); err != nil {
			return released, err
		}
		released = append(released, ip)
	}
	return released, nil
}

func addrsIn(ranges []overlay.GrantedRange) (all []netip.Addr) {
	for _, r := range ranges {
		for ip := r.First; r.Has(ip); ip = ip.Next() {
			all = append(all, ip)
		}
	}
	return all
}

// toGrants converts addresses to ranges. All ranges have the same index so that adjacent addresses
// merge, because a lease holds only about a hundred ranges.
func (n Network) toGrants(all []netip.Addr) (ranges []overlay.GrantedRange) {
	var set ipam.Set
	for _, ip := range all {
		set.Add(ipam.Range{First: ip, Last: ip})
	}

	for _, r := range set.Ranges() {
		ranges = append(ranges, overlay.GrantedRange{First: r.First, Last: r.Last, Index: n.Created})
	}
	return ranges
}

// pluginIPAMNetwork returns the network if it uses an IPAM plugin.
func (n *Networks) pluginIPAMNetwork(ref string) (network Network, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()

	i, err := n.find(ref)
	if err != nil || !n.state.Networks[i].HasRemoteIPAM() {
		return network, false
	}
	return n.state.Networks[i], true
}

// grantFromPlugin grants addresses from the network's IPAM plugin: requests, plus want of each
// family. It does not hold mu while it calls the plugin.
func (c Control) grantFromPlugin(
	network Network, want int, requests []netip.Addr, mac overlay.MAC,
) (agent.NetworkLeases, error) {
	// An unspecified address stands for any address of its family.
	for _, unspecified := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		if len(subnetsOfFamily(network.Subnets, family(unspecified))) > 0 {
			requests = append(slices.Clip(requests), slices.Repeat([]netip.Addr{unspecified}, want)...)
		}
	}

	granted := addrsIn(network.Grants)
	isGranted := func(ip netip.Addr) bool { return slices.Contains(granted, ip) }
	requests = slices.DeleteFunc(slices.Clone(requests), isGranted)
	if len(requests) == 0 {
		return c.changeGrants(string(network.ID), func(*Network) (bool, error) { return false, nil })
	}

	driver, err := c.IPAM(network.IPAM.Driver)
	if err != nil {
		return agent.NetworkLeases{}, err
	}

	var added []netip.Addr
	for _, requested := range requests {
		ip, err := requestAddr(driver, network, append(granted, added...), requested, mac)
		if err != nil {
			_, _ = releaseAddrs(driver, network, added) // report the original error
			return agent.NetworkLeases{}, err
		}
		added = append(added, ip)
	}

	leases, err := c.changeGrants(string(network.ID), func(current *Network) (bool, error) {
		current.Grants = current.toGrants(append(addrsIn(current.Grants), added...))
		return true, nil
	})
	if err != nil {
		_, _ = releaseAddrs(driver, network, added) // report the original error
	}
	return leases, err
}

// requestAddr requests an address from the plugin: the requested one, or any address of its family
// if it is unspecified. A plugin that has lost its state may return addresses that are already
// granted; those are skipped.
func requestAddr(
	driver IPAM, network Network, granted []netip.Addr, requested netip.Addr, mac overlay.MAC,
) (ip netip.Addr, err error) {
	err = overlay.Errorf(overlay.Invalid,
		"%s is not in a subnet of network %s; list the subnets with `heddle network inspect %s`",
		requested, network.Name, network.Name)

	for i, subnet := range network.Subnets {
		exact := requested
		if requested.IsUnspecified() && family(requested) == family(subnet.Prefix.Addr()) {
			exact = netip.Addr{}
		} else if !subnet.Prefix.Contains(requested) {
			continue
		}

		for range 1 + len(granted) {
			ip, err = driver.RequestAddress(network.Pools[i], exact, mac)
			if err != nil || !slices.Contains(granted, ip) {
				break
			}
		}
		if err != nil {
			continue // another subnet may have one
		}

		switch {
		case slices.Contains(granted, ip):
			return ip, overlay.Errorf(overlay.Internal,
				"IPAM driver %s returned address %s, which is already in use in network %s; check the driver's log",
				network.IPAM.Driver, ip, network.Name)
		case !subnet.Prefix.Contains(ip) || exact.IsValid() && ip != exact:
			_ = driver.ReleaseAddress(network.Pools[i], ip) // report the error below
			return ip, overlay.Errorf(overlay.Internal,
				"IPAM driver %s returned address %s, which does not match the request in subnet %s of network %s; check the driver's log, or omit --ip",
				network.IPAM.Driver, ip, subnet.Prefix, network.Name)
		}
		return ip, nil
	}
	return ip, err
}

// releaseToPlugin releases addresses to the network's IPAM plugin. Those that it fails to release
// stay granted.
func (c Control) releaseToPlugin(network Network, ranges []overlay.GrantedRange) (agent.NetworkLeases, error) {
	_, ranges = overlay.Split(network.Grants, ranges)
	driver, err := c.IPAM(network.IPAM.Driver)
	if err != nil {
		return agent.NetworkLeases{}, err
	}

	released, releaseErr := releaseAddrs(driver, network, addrsIn(ranges))
	leases, err := c.dropGrants(string(network.ID), network.toGrants(released))
	if err != nil {
		return leases, err
	}
	return leases, releaseErr
}

// replayInterval is the delay before retrying plugins that are not yet available.
const replayInterval = 10 * time.Second

// Replay restores earlier allocations in the IPAM plugins that require it after a restart. It
// returns when all have been restored or ctx is done.
func (n *Networks) Replay(ctx context.Context) {
	replayed := map[overlay.NetworkID]bool{}
	isDone := func(network Network) bool { return !network.HasRemoteIPAM() || replayed[network.ID] }
	for {
		n.mu.Lock()
		pending := slices.DeleteFunc(slices.Clone(n.state.Networks), isDone)
		n.mu.Unlock()

		failed := false
		for _, network := range pending {
			if err := n.replay(network); err != nil {
				failed = true
				continue
			}
			replayed[network.ID] = true
		}
		if !failed {
			return
		}

		select {
		case <-ctx.Done():
			return
		case <-time.After(replayInterval):
		}
	}
}

// replay restores one network's allocations, and saves its pool IDs if they have changed.
func (n *Networks) replay(network Network) error {
	driver, err := n.IPAM(network.IPAM.Driver)
	if err != nil {
		return err
	}

	pools := slices.Clone(network.Pools)
	for i, subnet := range network.Subnets {
		outside := func(ip netip.Addr) bool { return !subnet.Prefix.Contains(ip) }
		allocated := slices.DeleteFunc(addrsIn(network.Grants), outside)
		if pools[i], err = driver.Replay(pools[i], subnet, network.IPAM.Options, allocated); err != nil {
			return err
		}
	}

	if slices.Equal(pools, network.Pools) {
		return nil
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	i, err := n.find(string(network.ID))
	if err != nil {
		return nil // the network has been removed
	}

	next := n.nextState()
	next.Networks[i].Pools = pools
	return n.commit(next)
}

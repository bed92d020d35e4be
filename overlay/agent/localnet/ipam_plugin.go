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
		requests := slices.DeleteFunc(slices.Clone(specified),
			func(s overlay.Subnet) bool { return family(s.Prefix.Addr()) != f })
		if enabled && len(requests) == 0 {
			requests = []overlay.Subnet{{}}
		}
		for _, s := range requests {
			pool, subnet, err := n.pool(driver, spec, s, f == 0)
			if err != nil {
				// Report the original error.
				_ = n.releaseAll(Network{Network: overlay.Network{NetworkSpec: spec}, Pools: pools})
				return spec, nil, err
			}
			pools, spec.Subnets = append(pools, pool), append(spec.Subnets, subnet)
		}
	}
	return spec, pools, nil
}

// maxPools limits how many conflicting subnets are requested from an IPAM plugin.
const maxPools = 32

// pool requests a subnet from the plugin. A subnet that the plugin chooses must not overlap the
// host's routes or other networks, unless the network is on an existing segment. Conflicting
// subnets are held until the end, so that the plugin does not offer them again.
func (n *Networks) pool(
	driver IPAM, spec overlay.NetworkSpec, requested overlay.Subnet, v4 bool,
) (pool string, subnet overlay.Subnet, err error) {
	routes, err := n.Routes()
	if err != nil {
		return "", subnet, err
	}
	for range maxPools {
		pool, subnet, err = driver.RequestPool(requested, v4, spec.IPAM.Options)
		if err != nil || requested.Prefix.IsValid() ||
			spec.IsOnHostSegment() && !spec.IsReachedByRoutes() || n.isFree(subnet.Prefix, routes) {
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
	_, free := ipam.NextSubnet([]netip.Prefix{p}, p.Addr().Is4(), p.Bits(), n.used(), routes)
	return free
}

// releaseAll releases a network's addresses and subnets to its IPAM plugin. A missing plugin is not
// an error.
func (n *Networks) releaseAll(o Network) error {
	if len(o.Pools) == 0 {
		return nil
	}
	driver, err := n.IPAM(o.IPAM.Driver)
	if overlay.KindOf(err) == overlay.NotFound {
		return nil
	}
	if err == nil {
		_, err = releaseAddrs(driver, o, addrs(o.Grants))
	}
	for i, pool := range o.Pools {
		if err == nil {
			err = driver.ReleasePool(pool, o.Subnets[i])
		}
	}
	return err
}

// releaseAddrs releases addresses until the first error, and returns those that were released.
func releaseAddrs(driver IPAM, o Network, all []netip.Addr) (done []netip.Addr, err error) {
	for _, a := range all {
		i := slices.IndexFunc(o.Subnets,
			func(s overlay.Subnet) bool { return s.Prefix.Contains(a) })
		if err := driver.ReleaseAddress(o.Pools[i], a); err != nil {
			return done, err
		}
		done = append(done, a)
	}
	return done, nil
}

func addrs(ranges []overlay.GrantedRange) (all []netip.Addr) {
	for _, run := range ranges {
		for a := run.First; run.Has(a); a = a.Next() {
			all = append(all, a)
		}
	}
	return all
}

// grants converts addresses to ranges. All ranges have the same index so that adjacent addresses
// merge, because a lease holds only about a hundred ranges.
func (o Network) grants(all []netip.Addr) (ranges []overlay.GrantedRange) {
	var s ipam.Set
	for _, a := range all {
		s.Add(ipam.Range{First: a, Last: a})
	}
	for _, r := range s.Ranges() {
		ranges = append(ranges, overlay.GrantedRange{First: r.First, Last: r.Last, Index: o.Created})
	}
	return ranges
}

// pluginIPAMNetwork returns the network if it uses an IPAM plugin.
func (n *Networks) pluginIPAMNetwork(ref string) (o Network, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	i, err := n.find(ref)
	if err != nil || !n.state.Networks[i].HasRemoteIPAM() {
		return o, false
	}
	return n.state.Networks[i], true
}

// grantFromPlugin grants addresses from the network's IPAM plugin: requests, plus want of each
// family. It does not hold mu while it calls the plugin.
func (c Control) grantFromPlugin(
	o Network, want int, requests []netip.Addr, mac overlay.MAC,
) (g agent.NetworkLeases, err error) {
	for _, unspecified := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		if slices.ContainsFunc(o.Subnets, func(s overlay.Subnet) bool {
			return family(s.Prefix.Addr()) == family(unspecified)
		}) {
			requests = append(slices.Clip(requests), slices.Repeat([]netip.Addr{unspecified}, want)...)
		}
	}
	held := addrs(o.Grants)
	requests = slices.DeleteFunc(slices.Clone(requests),
		func(a netip.Addr) bool { return slices.Contains(held, a) })
	if len(requests) == 0 {
		return c.change(string(o.ID), func(*Network) (bool, error) { return false, nil })
	}
	driver, err := c.IPAM(o.IPAM.Driver)
	if err != nil {
		return g, err
	}
	var got []netip.Addr
	for _, requested := range requests {
		var a netip.Addr
		if a, err = requestAddr(driver, o, append(held, got...), requested, mac); err != nil {
			break
		}
		got = append(got, a)
	}
	if err == nil {
		g, err = c.change(string(o.ID), func(o *Network) (bool, error) {
			o.Grants = o.grants(append(addrs(o.Grants), got...))
			return true, nil
		})
	}
	if err != nil {
		_, _ = releaseAddrs(driver, o, got) // report the original error
	}
	return g, err
}

// requestAddr requests an address from the plugin: the requested one, or any address of its family
// if it is unspecified. A plugin that has lost its state may return addresses that are already
// held; those are skipped.
func requestAddr(
	driver IPAM, o Network, held []netip.Addr, requested netip.Addr, mac overlay.MAC,
) (a netip.Addr, err error) {
	err = overlay.Errorf(overlay.Invalid,
		"%s is not in a subnet of network %s; list the subnets with `heddle network inspect %s`",
		requested, o.Name, o.Name)
	for i, s := range o.Subnets {
		exact := requested
		if requested.IsUnspecified() && family(requested) == family(s.Prefix.Addr()) {
			exact = netip.Addr{}
		} else if !s.Prefix.Contains(requested) {
			continue
		}
		for range 1 + len(held) {
			if a, err = driver.RequestAddress(o.Pools[i], exact, mac); err != nil ||
				!slices.Contains(held, a) {
				break
			}
		}
		switch {
		case err != nil: // another subnet may have one
			continue
		case slices.Contains(held, a):
			return a, overlay.Errorf(overlay.Internal,
				"IPAM driver %s returned address %s, which is already in use in network %s; check the driver's log",
				o.IPAM.Driver, a, o.Name)
		case !s.Prefix.Contains(a) || exact.IsValid() && a != exact:
			_ = driver.ReleaseAddress(o.Pools[i], a) // report the error below
			return a, overlay.Errorf(overlay.Internal,
				"IPAM driver %s returned address %s, which does not match the request in subnet %s of network %s; check the driver's log, or omit --ip",
				o.IPAM.Driver, a, s.Prefix, o.Name)
		}
		return a, nil
	}
	return a, err
}

// releaseToPlugin releases addresses to the network's IPAM plugin. Those that it fails to release
// stay granted.
func (c Control) releaseToPlugin(o Network, ranges []overlay.GrantedRange) (agent.NetworkLeases, error) {
	_, ranges = overlay.Split(o.Grants, ranges)
	driver, err := c.IPAM(o.IPAM.Driver)
	if err != nil {
		return agent.NetworkLeases{}, err
	}
	done, releaseErr := releaseAddrs(driver, o, addrs(ranges))
	g, err := c.drop(string(o.ID), o.grants(done))
	if err == nil {
		err = releaseErr
	}
	return g, err
}

// replayInterval is the delay before retrying plugins that are not yet available.
const replayInterval = 10 * time.Second

// Replay restores earlier allocations in the IPAM plugins that require it after a restart. It
// returns when all have been restored or ctx is done.
func (n *Networks) Replay(ctx context.Context) {
	replayed := map[overlay.NetworkID]bool{}
	for {
		n.mu.Lock()
		all := slices.DeleteFunc(slices.Clone(n.state.Networks),
			func(o Network) bool { return !o.HasRemoteIPAM() || replayed[o.ID] })
		n.mu.Unlock()
		for _, o := range all {
			replayed[o.ID] = n.replay(o) == nil
		}
		if !slices.ContainsFunc(all, func(o Network) bool { return !replayed[o.ID] }) {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(replayInterval):
		}
	}
}

func (n *Networks) replay(o Network) error {
	driver, err := n.IPAM(o.IPAM.Driver)
	if err != nil {
		return err
	}
	pools := slices.Clone(o.Pools)
	for i, s := range o.Subnets {
		allocated := slices.DeleteFunc(addrs(o.Grants),
			func(a netip.Addr) bool { return !s.Prefix.Contains(a) })
		if pools[i], err = driver.Replay(pools[i], s, o.IPAM.Options, allocated); err != nil {
			return err
		}
	}
	if slices.Equal(pools, o.Pools) {
		return nil
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	i, err := n.find(string(o.ID))
	if err != nil {
		return nil // the network has been removed
	}
	next := n.next()
	next.Networks[i].Pools = pools
	return n.commit(next)
}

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

// IPAM is another's driver, which lends networks their subnets and addresses. It has time-outs of
// its own. What it refuses to take back counts as returned.
type IPAM interface {
	// RequestPool asks for a subnet: the one given, or any of the family where its Prefix is not
	// set. It answers what the driver calls it, and the subnet with its gateway. When it fails,
	// nothing is taken.
	RequestPool(
		s overlay.Subnet, v4 bool, options map[string]string,
	) (pool string, given overlay.Subnet, err error)
	// ReleasePool returns a subnet with its gateway and aux addresses.
	ReleasePool(pool string, s overlay.Subnet) error
	// RequestAddress asks for an address: the one given, or any where it is not set. The MAC is
	// what is to be behind it, as far as that is known.
	RequestAddress(pool string, asked netip.Addr, mac overlay.MAC) (netip.Addr, error)
	ReleaseAddress(pool string, a netip.Addr) error
	// Replay tells a driver that wants it what it has given in an earlier life: a subnet, and
	// addresses of it. It answers what the driver calls the subnet now.
	Replay(
		pool string, s overlay.Subnet, options map[string]string, given []netip.Addr,
	) (now string, err error)
}

// borrow completes a spec with subnets of its IPAM driver: those named, and one of each family that
// has none. It answers what they are called there, in their order.
func (n *Networks) borrow(
	spec overlay.NetworkSpec,
) (_ overlay.NetworkSpec, pools []string, err error) {
	driver, err := n.IPAM(spec.IPAM.Driver)
	if err != nil {
		return spec, nil, err
	}
	named := spec.Subnets
	spec.Subnets = nil
	for f, wanted := range []bool{spec.IPv4, spec.IPv6} {
		asks := slices.DeleteFunc(slices.Clone(named),
			func(s overlay.Subnet) bool { return family(s.Prefix.Addr()) != f })
		if wanted && len(asks) == 0 {
			asks = []overlay.Subnet{{}}
		}
		for _, s := range asks {
			pool, given, err := n.pool(driver, spec, s, f == 0)
			if err != nil {
				// the first error says more
				_ = n.giveBack(Network{Network: overlay.Network{NetworkSpec: spec}, Pools: pools})
				return spec, nil, err
			}
			pools, spec.Subnets = append(pools, pool), append(spec.Subnets, given)
		}
	}
	return spec, pools, nil
}

// maxPools is how many subnets an IPAM driver may offer that this host has already.
const maxPools = 32

// pool asks the driver for a subnet. One that it chooses is to be beside what this host routes and
// has in other networks, unless the network is on a segment that is there. The others go back when
// that is found, so that none comes twice.
func (n *Networks) pool(
	driver IPAM, spec overlay.NetworkSpec, asked overlay.Subnet, v4 bool,
) (pool string, given overlay.Subnet, err error) {
	routes, err := n.Routes()
	if err != nil {
		return "", given, err
	}
	for range maxPools {
		pool, given, err = driver.RequestPool(asked, v4, spec.IPAM.Options)
		if err != nil || asked.Prefix.IsValid() ||
			spec.IsOnHostSegment() && !spec.IsReachedByRoutes() || n.beside(given.Prefix, routes) {
			return pool, given, err
		}
		defer driver.ReleasePool(pool, given) // an error is the driver's loss
	}
	return "", given, overlay.Errorf(overlay.Exhausted,
		"the IPAM driver %s gives %s, which this host routes already or has in another network, as all that it gave before; name a subnet with --subnet", spec.IPAM.Driver,
		given.Prefix)
}

// beside says whether a subnet shares no address with the routes, nor with the networks
// that there are.
func (n *Networks) beside(p netip.Prefix, routes []netip.Prefix) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	_, free := ipam.NextSubnet([]netip.Prefix{p}, p.Addr().Is4(), p.Bits(), n.used(), routes)
	return free
}

// giveBack returns all that a network has of its IPAM driver. One that is there no
// more wants nothing.
func (n *Networks) giveBack(o Network) error {
	if len(o.Pools) == 0 {
		return nil
	}
	driver, err := n.IPAM(o.IPAM.Driver)
	if overlay.KindOf(err) == overlay.NotFound {
		return nil
	}
	if err == nil {
		_, err = returned(driver, o, addrs(o.Grants))
	}
	for i, pool := range o.Pools {
		if err == nil {
			err = driver.ReleasePool(pool, o.Subnets[i])
		}
	}
	return err
}

// returned are those of some addresses that the driver has taken back, up to the first error.
func returned(driver IPAM, o Network, all []netip.Addr) (done []netip.Addr, err error) {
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

func addrs(runs []overlay.GrantedRange) (all []netip.Addr) {
	for _, run := range runs {
		for a := run.First; run.Has(a); a = a.Next() {
			all = append(all, a)
		}
	}
	return all
}

// grants are addresses of a network as runs. They have one index, so that neighbours are in one: a
// lease has room for some hundred.
func (o Network) grants(all []netip.Addr) (runs []overlay.GrantedRange) {
	var s ipam.Set
	for _, a := range all {
		s.Add(ipam.Range{First: a, Last: a})
	}
	for _, r := range s.Ranges() {
		runs = append(runs, overlay.GrantedRange{First: r.First, Last: r.Last, Index: o.Created})
	}
	return runs
}

// lent is a network whose addresses are of an IPAM driver.
func (n *Networks) lent(ref string) (o Network, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	i, err := n.find(ref)
	if err != nil || !n.state.Networks[i].HasRemoteIPAM() {
		return o, false
	}
	return n.state.Networks[i], true
}

// lend grants addresses that the network's IPAM driver gives: those named, and want of each family.
// Others may use the networks while it is asked.
func (c Control) lend(
	o Network, want int, asks []netip.Addr, mac overlay.MAC,
) (g agent.NetworkLeases, err error) {
	for _, unnamed := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		if slices.ContainsFunc(o.Subnets, func(s overlay.Subnet) bool {
			return family(s.Prefix.Addr()) == family(unnamed)
		}) {
			asks = append(slices.Clip(asks), slices.Repeat([]netip.Addr{unnamed}, want)...)
		}
	}
	held := addrs(o.Grants)
	asks = slices.DeleteFunc(slices.Clone(asks),
		func(a netip.Addr) bool { return slices.Contains(held, a) })
	if len(asks) == 0 {
		return c.change(string(o.ID), func(*Network) (bool, error) { return false, nil })
	}
	driver, err := c.IPAM(o.IPAM.Driver)
	if err != nil {
		return g, err
	}
	var got []netip.Addr
	for _, asked := range asks {
		var a netip.Addr
		if a, err = ask(driver, o, append(held, got...), asked, mac); err != nil {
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
		_, _ = returned(driver, o, got) // the first error says more
	}
	return g, err
}

// ask has the driver give an address: the one asked for, or any of a family where that is the
// unspecified one. A driver that has lost its memory gives some that are held; they stay
// where they are.
func ask(
	driver IPAM, o Network, held []netip.Addr, asked netip.Addr, mac overlay.MAC,
) (a netip.Addr, err error) {
	err = overlay.Errorf(overlay.Invalid,
		"%s is in no subnet of network %s; `heddle network inspect %s` lists them", asked, o.Name,
		o.Name)
	for i, s := range o.Subnets {
		named := asked
		if asked.IsUnspecified() && family(asked) == family(s.Prefix.Addr()) {
			named = netip.Addr{}
		} else if !s.Prefix.Contains(asked) {
			continue
		}
		for range 1 + len(held) {
			if a, err = driver.RequestAddress(o.Pools[i], named, mac); err != nil ||
				!slices.Contains(held, a) {
				break
			}
		}
		switch {
		case err != nil: // another subnet may have one
			continue
		case slices.Contains(held, a):
			return a, overlay.Errorf(overlay.Internal,
				"the IPAM driver %s gives %s of network %s again, which is in use; look at its log",
				o.IPAM.Driver, a, o.Name)
		case !s.Prefix.Contains(a) || named.IsValid() && a != named:
			_ = driver.ReleaseAddress(o.Pools[i], a) // the first error says more
			return a, overlay.Errorf(overlay.Internal,
				"the IPAM driver %s gives %s, which is not what it was asked for in subnet %s of network %s; look at its log, or leave out --ip", o.IPAM.Driver, a, s.Prefix,
				o.Name)
		}
		return a, nil
	}
	return a, err
}

// takeBack returns addresses that the node gives up to the network's IPAM driver. Those that it
// does not take now stay granted.
func (c Control) takeBack(o Network, runs []overlay.GrantedRange) (agent.NetworkLeases, error) {
	_, runs = overlay.Split(o.Grants, runs)
	driver, err := c.IPAM(o.IPAM.Driver)
	if err != nil {
		return agent.NetworkLeases{}, err
	}
	done, unreturned := returned(driver, o, addrs(runs))
	g, err := c.drop(string(o.ID), o.grants(done))
	if err == nil {
		err = unreturned
	}
	return g, err
}

// replayEvery is between two looks for drivers that are not there yet.
const replayEvery = 10 * time.Second

// Replay tells IPAM drivers after a start of the node what they have given before, where they want
// that. It returns when all were told, or ctx ends.
func (n *Networks) Replay(ctx context.Context) {
	told := map[overlay.NetworkID]bool{}
	for {
		n.mu.Lock()
		all := slices.DeleteFunc(slices.Clone(n.state.Networks),
			func(o Network) bool { return !o.HasRemoteIPAM() || told[o.ID] })
		n.mu.Unlock()
		for _, o := range all {
			told[o.ID] = n.replay(o) == nil
		}
		if !slices.ContainsFunc(all, func(o Network) bool { return !told[o.ID] }) {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(replayEvery):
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
		given := slices.DeleteFunc(addrs(o.Grants),
			func(a netip.Addr) bool { return !s.Prefix.Contains(a) })
		if pools[i], err = driver.Replay(pools[i], s, o.IPAM.Options, given); err != nil {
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
		return nil // it was removed meanwhile
	}
	next := n.next()
	next.Networks[i].Pools = pools
	return n.become(next)
}

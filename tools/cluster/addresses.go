package main

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// address is a global address of a host.
type address struct {
	netip.Addr
	link      string
	isVirtual bool // on a tunnel or a local bridge, so it is used on request, but never guessed
}

func parseAddresses(lines []string) (all []address) {
	for _, line := range lines {
		if fields := strings.Fields(line); len(fields) == 3 {
			if a, err := netip.ParseAddr(fields[0]); err == nil {
				all = append(all, address{a, fields[1], fields[2] == "virtual"})
			}
		}
	}
	return all
}

func formatAddresses(all []address) string {
	var items []string
	for _, a := range all {
		items = append(items, fmt.Sprintf("%s (%s)", a.Addr, a.link))
	}
	return cmp.Or(strings.Join(items, ", "), "none")
}

// selector is the value of ADVERTISE: an interface, a subnet, or neither.
type selector struct {
	link   string
	subnet netip.Prefix
}

var linkPattern = regexp.MustCompile(`^[^\s/:]{1,15}$`)

func parseSelector(text string) (selector, error) {
	if subnet, err := netip.ParsePrefix(text); err == nil {
		return selector{subnet: subnet}, nil
	}
	if a, err := netip.ParseAddr(text); err == nil {
		return selector{subnet: netip.PrefixFrom(a, a.BitLen())}, nil
	}
	if text != "" && !linkPattern.MatchString(text) {
		return selector{}, fmt.Errorf("invalid ADVERTISE %q; use an interface, such as eth1, or a subnet, such as 10.0.0.0/24", text)
	}
	return selector{link: text}, nil
}

func (s selector) isSet() bool { return s != selector{} }

func (s selector) String() string {
	if s.subnet.IsValid() {
		return s.subnet.String()
	}
	return s.link
}

// candidates returns the addresses that a host may advertise. Those in the preferred family exclude
// the others.
func (s selector) candidates(h host, prefersIPv6 bool) []address {
	all := filter(h.addresses, func(a address) bool {
		if s.isSet() {
			return a.link == s.link || s.subnet.Contains(a.Addr)
		}
		return !a.isVirtual || slices.Contains(h.defaultSources, a.Addr)
	})
	if preferred := filter(all, func(a address) bool { return a.Is6() == prefersIPv6 }); len(preferred) > 0 {
		return preferred
	}
	return all
}

// seedCandidates returns the addresses at which the other hosts may have to reach the seed.
func (p plan) seedCandidates() []address {
	if !p.seed.Member {
		return p.advertise.candidates(p.seed, false)
	}
	if a, err := netip.ParseAddr(p.seed.Addr); err == nil {
		return []address{{Addr: a}}
	}
	return nil
}

// chooseAddresses decides what each new node advertises, from the paths to the seed's candidates.
func (p *plan) chooseAddresses(seen paths) {
	if candidates := p.seedCandidates(); len(candidates) > 0 {
		chosen := p.bestSeedAddress(candidates, seen)
		p.addresses[p.seed.target] = chosen
		if len(candidates) > 1 {
			p.remarks = append(p.remarks, fmt.Sprintf("%s has the addresses %s, and will advertise %s; to choose another, set ADVERTISE to its subnet",
				p.seed.target, formatAddresses(candidates), chosen))
		}
	}

	for _, j := range p.joins {
		switch {
		case !j.listsAddresses && p.advertise.subnet.IsValid():
			p.refuse("%s: cannot list its addresses without the command ip; install iproute2, or set ADVERTISE to an interface", j.target)
		case !j.listsAddresses || p.addresses[j.target].IsValid():
		case p.advertise.isSet():
			p.chooseSelected(j.host, seen)
		case j.target == p.seed.target:
			p.refuse("%s: no address to advertise was found; set ADVERTISE to the interface or subnet of one that it has: %s", j.target, formatAddresses(j.addresses))
		default: // as `heddle join` chooses
			p.addresses[j.target] = seen.between(j.target, p.addresses[p.seed.target]).source
		}
	}
}

// bestSeedAddress prefers an address that the other new hosts were seen to reach. Among those, it
// prefers a private one, which keeps unencrypted networks off the internet. A shared subnet alone
// proves nothing: DigitalOcean's anchor addresses have one, but do not reach each other.
func (p plan) bestSeedAddress(candidates []address, seen paths) netip.Addr {
	rank := func(a address) []int {
		routed, reached := 0, 0
		for _, j := range p.joins {
			path := seen.between(j.target, a.Addr)
			routed += count(path.source.IsValid())
			reached += count(path.wasAnswered())
		}
		return []int{
			reached, routed, count(reached > 0 && a.IsPrivate()),
			count(a.Addr == p.seed.sshAddress), count(slices.Contains(p.seed.defaultSources, a.Addr)),
		}
	}
	return slices.MaxFunc(candidates, func(a, b address) int { return slices.Compare(rank(a), rank(b)) }).Addr
}

// chooseSelected takes the one address that ADVERTISE selects, or else the one that the route to the seed uses.
func (p *plan) chooseSelected(h host, seen paths) {
	seed := p.addresses[p.seed.target]
	candidates := p.advertise.candidates(h, seed.Is6())
	routed := filter(candidates, func(a address) bool { return a.Addr == seen.between(h.target, seed).source })
	switch {
	case len(candidates) == 0:
		p.refuse("%s: ADVERTISE=%s matches none of its addresses; set it to an interface or subnet that every new host has; this one has %s",
			h.target, p.advertise, formatAddresses(h.addresses))
	case len(candidates) == 1:
		p.addresses[h.target] = candidates[0].Addr
	case len(routed) > 0:
		p.addresses[h.target] = routed[0].Addr
	case seed.IsValid():
		p.refuse("%s: ADVERTISE=%s matches %s, and the route to %s uses none of them; set it to a subnet that has only one",
			h.target, p.advertise, formatAddresses(candidates), seed)
	}
}

// advertiseFlag returns the option for a host's init or join. Without it, a worker may join from behind NAT.
func (p plan) advertiseFlag(h host) string {
	value := p.advertise.link
	if a := p.addresses[h.target]; a.IsValid() && (p.advertise.isSet() || h.target == p.seed.target) {
		value = a.String()
	}
	if value == "" {
		return ""
	}
	return " --advertise-addr=" + quote(value)
}

func filter[T any](all []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(item T) bool { return !keep(item) })
}

func count(condition bool) int {
	if condition {
		return 1
	}
	return 0
}

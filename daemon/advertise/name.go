package advertise

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
)

// CanonicalName returns a DNS name as it is stored. A final dot is kept, because it turns off the
// resolver's search list.
func CanonicalName(name string) string { return strings.ToLower(name) }

// ChooseByName is Choose for a request that advertises a DNS name. It chooses as for one of the
// addresses that lookup returns, and keeps the name.
func ChooseByName(
	r Request, host []Candidate, lookup func(name string) ([]netip.Addr, error),
) (store.Addresses, error) {
	name := r.Advertise
	resolved, err := lookup(name)
	if err != nil {
		return store.Addresses{}, overlay.Errorf(overlay.Invalid,
			"invalid --advertise-addr %q: not an IP address or an interface, and not a DNS name that resolves (%w); this host has %s",
			name, err, formatCandidates(host))
	}

	var firstErr error
	for _, a := range r.byPreference(resolved, host) {
		r.Advertise = a.String()
		addrs, err := Choose(r, host)
		if err == nil {
			addrs.Host = CanonicalName(name)
			return addrs, nil
		}
		firstErr = cmp.Or(firstErr, error(overlay.Errorf(overlay.Invalid, "%s resolves to %s: %w", name, a, err)))
	}
	if firstErr != nil {
		return store.Addresses{}, firstErr
	}
	return store.Addresses{}, overlay.Errorf(overlay.Invalid,
		"invalid --advertise-addr %q: it resolves only to %v, which other nodes cannot reach; correct it in /etc/hosts or in DNS, or use an address of this host, which has %s",
		name, resolved, formatCandidates(host))
}

// byPreference returns the global addresses among those of a name. The data path's family, or else
// IPv4, comes first, and within a family the host's own addresses.
func (r Request) byPreference(resolved []netip.Addr, host []Candidate) (global []netip.Addr) {
	for _, a := range resolved {
		if a = a.Unmap(); a.IsGlobalUnicast() {
			global = append(global, a)
		}
	}

	wantsIPv6 := r.IPv6 != nil && *r.IPv6
	rank := func(a netip.Addr) (rank int) {
		if a.Is6() != wantsIPv6 {
			rank += 2
		}
		if _, isLocal := find(host, a); !isLocal && a != r.Seen {
			rank++
		}
		return rank
	}
	slices.SortFunc(global, func(a, b netip.Addr) int { return cmp.Or(rank(a)-rank(b), a.Compare(b)) })
	return global
}

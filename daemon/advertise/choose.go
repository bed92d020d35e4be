// Package advertise selects a node's advertise, listen and data-path addresses from its flags and
// the host's current addresses.
package advertise

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
)

// Candidate is a host address that the node could advertise.
type Candidate struct {
	Link string
	Addr netip.Addr
	Bits int // prefix length
	// Virtual is set for tunnels, loopback devices and virtual bridges. Their addresses are used on
	// request, but never guessed.
	Virtual bool
}

// Request holds the address options of a command such as init or join.
type Request struct {
	Command string     // the command, for error messages
	Default netip.Addr // default advertise address, if already known
	Seen    netip.Addr // the address that a manager sees in place of Default, if known
	IPv6    *bool      // whether the cluster's data path is IPv6; nil if unknown
	// AnyFamily lets a host without an address in that family use its advertise address instead.
	AnyFamily bool
	// Source returns the source address of the host's route to an address, or the zero value.
	Source func(netip.Addr) netip.Addr

	Advertise, Listen, DataPath string // flag values, or ""
}

// Choose resolves r against the host's addresses.
func Choose(r Request, host []Candidate) (addrs store.Addresses, err error) {
	r.Advertise, r.Listen, r.DataPath = Unbracket(r.Advertise), Unbracket(r.Listen), Unbracket(r.DataPath)

	external, _ := netip.ParseAddr(r.Advertise)
	external = external.Unmap()
	addrs.Advertise = r.Default
	addrs.Underlay = r.behindNAT(external, host)
	if addrs.Underlay.IsValid() {
		addrs.Advertise = external
	} else if r.Advertise != "" || !r.Default.IsValid() {
		addrs.Advertise, err = resolveFlag(r.Command, "--advertise-addr", r.Advertise, host)
		if err != nil {
			return addrs, err
		}
	}

	addrs.Listen = netip.IPv6Unspecified()
	if r.Listen != "" {
		if addrs.Listen, err = overlay.ParseAddr("--listen-addr", r.Listen); err != nil {
			return addrs, err
		}
	}

	if addrs.DataPath, err = r.dataPath(addrs.Advertise, host); err != nil {
		return addrs, err
	}
	if addrs.Underlay.IsValid() && addrs.DataPath != addrs.Advertise { // NAT applies only to the control plane
		addrs.Underlay = addrs.DataPath
	}
	return Follow(addrs, host), nil
}

// Unbracket removes the brackets around an IPv6 address. It returns any other text unchanged.
func Unbracket(s string) string {
	if len(s) <= 2 || s[0] != '[' || s[len(s)-1] != ']' {
		return s
	}
	inside := s[1 : len(s)-1]
	if a, err := netip.ParseAddr(inside); err != nil || !a.Is6() {
		return s
	}
	return inside
}

// behindNAT returns the local address to which 1:1 NAT translates external. It returns the zero
// value if external is a local address, or cannot be a translated one.
func (r Request) behindNAT(external netip.Addr, host []Candidate) netip.Addr {
	if !external.IsGlobalUnicast() || external.Zone() != "" {
		return netip.Addr{}
	}

	// Hosts behind NAT sometimes have their external address on a loopback device too.
	isTranslated := r.Seen == external && r.Default != external
	if c, isLocal := find(host, external); isLocal && (!c.Virtual || !isTranslated) {
		return netip.Addr{}
	}
	if r.Default.IsValid() && r.Default.Is4() == external.Is4() {
		return r.Default
	}

	// No manager verifies this address, and one in a connected subnet is most likely mistyped.
	connected := func(c Candidate) bool { return netip.PrefixFrom(c.Addr, c.Bits).Contains(external) }
	if slices.ContainsFunc(host, connected) {
		return netip.Addr{}
	}
	c, _ := find(host, r.Source(external))
	return c.Addr
}

// dataPath returns the data-path address of a node that advertises the given address.
func (r Request) dataPath(advertised netip.Addr, host []Candidate) (netip.Addr, error) {
	given, _ := netip.ParseAddr(r.DataPath)
	wantsAdvertised := r.DataPath == "" || given == advertised
	hasRightFamily := r.IPv6 == nil || advertised.Is6() == *r.IPv6
	if wantsAdvertised && hasRightFamily {
		return advertised, nil
	}

	candidates := host
	if r.IPv6 != nil {
		candidates = ofFamily(host, *r.IPv6)
	}
	value := r.DataPath
	own, isLocal := find(host, advertised)
	if value == "" && own.Virtual && len(onLink(candidates, own.Link)) > 0 {
		value = own.Link // keep the data path inside the VPN
	}

	// An address on a virtual bridge, such as Docker's, does not give the host that family.
	if r.AnyFamily && isLocal && value == "" && len(nonVirtual(candidates)) == 0 {
		return advertised, nil
	}
	if r.IPv6 != nil && len(candidates) == 0 {
		return netip.Addr{}, overlay.Errorf(overlay.Invalid,
			"the cluster's data path uses %s, but this host has no global %[1]s address; assign one",
			FamilyName(*r.IPv6))
	}
	return resolveFlag(r.Command, "--data-path-addr", value, candidates)
}

// find returns the candidate with the given address.
func find(host []Candidate, a netip.Addr) (c Candidate, ok bool) {
	if i := slices.IndexFunc(host, func(c Candidate) bool { return c.Addr == a }); i >= 0 {
		return host[i], true
	}
	return c, false
}

// resolveFlag resolves a flag's value, which is a local address, an interface name, or empty to
// select the only candidate. If the choice is ambiguous, the error suggests a command for each
// candidate. command is the subcommand with its other arguments.
func resolveFlag(command, flag, value string, all []Candidate) (netip.Addr, error) {
	if value == "" {
		return soleCandidate(command, flag, nonVirtual(all))
	}

	if a, err := netip.ParseAddr(value); err == nil {
		if _, ok := find(all, a.Unmap()); !ok {
			return a, overlay.Errorf(overlay.Invalid, "invalid %s %s: not an address of this host, which has %s",
				flag, value, formatCandidates(all))
		}
		return a.Unmap(), nil
	}

	onInterface := onLink(all, value)
	if len(onInterface) == 0 {
		return netip.Addr{}, overlay.Errorf(overlay.Invalid,
			"invalid %s %q: not an IP address or an interface with a global address; this host has %s",
			flag, value, formatCandidates(all))
	}
	return soleCandidate(command, flag, onInterface)
}

// soleCandidate returns the only candidate, preferring IPv4 over IPv6.
func soleCandidate(command, flag string, all []Candidate) (netip.Addr, error) {
	preferred := filter(all, func(c Candidate) bool { return c.Addr.Is4() })
	if len(preferred) == 0 {
		preferred = all
	}

	switch len(preferred) {
	case 0:
		return netip.Addr{}, overlay.Errorf(overlay.Invalid,
			"this host has no global address on a usable interface; assign one, or specify one with %s",
			flag)
	case 1:
		return preferred[0].Addr, nil
	}

	var suggestions []string
	for _, c := range preferred {
		suggestions = append(suggestions, fmt.Sprintf("`heddle %s %s %s` (%s)", command, flag, c.Addr, c.Link))
	}
	return netip.Addr{}, overlay.Errorf(overlay.Invalid,
		"this host has %d addresses to choose from; use one of %s", len(preferred),
		strings.Join(suggestions, ", "))
}

func formatCandidates(all []Candidate) string {
	var items []string
	for _, c := range all {
		items = append(items, c.Addr.String()+" ("+c.Link+")")
	}
	if len(items) == 0 {
		return "none"
	}
	return strings.Join(items, ", ")
}

// filter returns a new slice with the candidates for which keep is true.
func filter(all []Candidate, keep func(Candidate) bool) (kept []Candidate) {
	for _, c := range all {
		if keep(c) {
			kept = append(kept, c)
		}
	}
	return kept
}

func ofFamily(all []Candidate, ipv6 bool) []Candidate {
	return filter(all, func(c Candidate) bool { return c.Addr.Is6() == ipv6 })
}

func onLink(all []Candidate, link string) []Candidate {
	return filter(all, func(c Candidate) bool { return c.Link == link })
}

func nonVirtual(all []Candidate) []Candidate {
	return filter(all, func(c Candidate) bool { return !c.Virtual })
}

// FamilyName returns "IPv6" or "IPv4".
func FamilyName(ipv6 bool) string {
	if ipv6 {
		return "IPv6"
	}
	return "IPv4"
}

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
	Found   netip.Addr // default advertise address, if already known
	Seen    netip.Addr // the address that a manager sees in place of Found, if known
	Six     *bool      // whether the cluster's data path is IPv6; nil if unknown
	// Source returns the source address of the host's route to an address, or the zero value.
	Source func(netip.Addr) netip.Addr

	Advertise, Listen, DataPath string // flag values, or ""
}

// Choose resolves r against the host's addresses.
func Choose(r Request, host []Candidate) (a store.Addresses, err error) {
	r.Advertise, r.Listen, r.DataPath = Unbracket(r.Advertise), Unbracket(r.Listen), Unbracket(r.DataPath)
	a.Advertise = r.Found
	external, _ := netip.ParseAddr(r.Advertise)
	external = external.Unmap()
	if a.Underlay = r.behindNAT(external, host); a.Underlay.IsValid() {
		a.Advertise = external
	} else if r.Advertise != "" || !r.Found.IsValid() {
		a.Advertise, err = resolveFlag(r.Command, "--advertise-addr", r.Advertise, host)
		if err != nil {
			return a, err
		}
	}
	a.Listen = netip.IPv6Unspecified()
	if r.Listen != "" {
		if a.Listen, err = overlay.ParseAddr("--listen-addr", r.Listen); err != nil {
			return a, err
		}
	}
	if a.DataPath, err = r.dataPath(a.Advertise, host); err != nil {
		return a, err
	}
	if a.Underlay.IsValid() && a.DataPath != a.Advertise { // NAT applies only to the control plane
		a.Underlay = a.DataPath
	}
	return Follow(a, host), nil
}

// Unbracket removes the brackets around an IPv6 address. It returns any other text unchanged.
func Unbracket(s string) string {
	if len(s) > 2 && s[0] == '[' && s[len(s)-1] == ']' {
		if a, err := netip.ParseAddr(s[1 : len(s)-1]); err == nil && a.Is6() {
			return s[1 : len(s)-1]
		}
	}
	return s
}

// behindNAT returns the local address to which 1:1 NAT translates external. It returns the zero
// value if external is a local address, or cannot be a translated one.
func (r Request) behindNAT(external netip.Addr, host []Candidate) (local netip.Addr) {
	if !external.IsGlobalUnicast() || external.Zone() != "" {
		return local
	}
	// Hosts behind NAT sometimes have their external address on a loopback device too.
	translated := r.Seen == external && r.Found != external
	if c, has := find(host, external); has && (!c.Virtual || !translated) {
		return local
	}
	if r.Found.IsValid() && r.Found.Is4() == external.Is4() {
		return r.Found
	}
	// No manager verifies this address, and one in a connected subnet is most likely mistyped.
	connected := func(c Candidate) bool { return netip.PrefixFrom(c.Addr, c.Bits).Contains(external) }
	if slices.ContainsFunc(host, connected) {
		return local
	}
	c, _ := find(host, r.Source(external))
	return c.Addr
}

// dataPath returns the data-path address of a node that advertises the given address.
func (r Request) dataPath(advertised netip.Addr, host []Candidate) (netip.Addr, error) {
	given, _ := netip.ParseAddr(r.DataPath)
	if (r.DataPath == "" || given == advertised) && (r.Six == nil || advertised.Is6() == *r.Six) {
		return advertised, nil
	}
	candidates := host
	if r.Six != nil {
		if candidates = ofFamily(host, *r.Six); len(candidates) == 0 {
			return netip.Addr{}, overlay.Errorf(overlay.Invalid,
				"the cluster's data path uses %s, but this host has no global %[1]s address; assign one", familyName(*r.Six))
		}
	}
	value := r.DataPath
	if c, _ := find(host, advertised); value == "" && c.Virtual &&
		slices.ContainsFunc(candidates, func(o Candidate) bool { return o.Link == c.Link }) {
		value = c.Link // keep the data path inside the VPN
	}
	return resolveFlag(r.Command, "--data-path-addr", value, candidates)
}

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
		return soleCandidate(command, flag, slices.DeleteFunc(slices.Clone(all), func(c Candidate) bool { return c.Virtual }))
	}
	if a, err := netip.ParseAddr(value); err == nil {
		if _, has := find(all, a.Unmap()); !has {
			return a, overlay.Errorf(overlay.Invalid, "invalid %s %s: not an address of this host, which has %s",
				flag, value, formatCandidates(all))
		}
		return a.Unmap(), nil
	}
	var on []Candidate
	for _, c := range all {
		if c.Link == value {
			on = append(on, c)
		}
	}
	if len(on) == 0 {
		return netip.Addr{}, overlay.Errorf(overlay.Invalid,
			"invalid %s %q: not an IP address or an interface with a global address; this host has %s",
			flag, value, formatCandidates(all))
	}
	return soleCandidate(command, flag, on)
}

// soleCandidate returns the only candidate, preferring IPv4 over IPv6.
func soleCandidate(command, flag string, all []Candidate) (netip.Addr, error) {
	pick := slices.DeleteFunc(slices.Clone(all), func(c Candidate) bool { return !c.Addr.Is4() })
	if len(pick) == 0 {
		pick = all
	}
	switch len(pick) {
	case 0:
		return netip.Addr{}, overlay.Errorf(overlay.Invalid,
			"this host has no global address on a usable interface; assign one, or specify one with %s",
			flag)
	case 1:
		return pick[0].Addr, nil
	}
	var try []string
	for _, c := range pick {
		try = append(try, fmt.Sprintf("`heddle %s %s %s` (%s)", command, flag, c.Addr, c.Link))
	}
	return netip.Addr{}, overlay.Errorf(overlay.Invalid,
		"this host has %d addresses to choose from; use one of %s", len(pick),
		strings.Join(try, ", "))
}

func formatCandidates(all []Candidate) string {
	var s []string
	for _, c := range all {
		s = append(s, c.Addr.String()+" ("+c.Link+")")
	}
	if len(s) == 0 {
		return "none"
	}
	return strings.Join(s, ", ")
}

func ofFamily(all []Candidate, ipv6 bool) (out []Candidate) {
	for _, c := range all {
		if c.Addr.Is6() == ipv6 {
			out = append(out, c)
		}
	}
	return out
}

func familyName(ipv6 bool) string {
	if ipv6 {
		return "IPv6"
	}
	return "IPv4"
}

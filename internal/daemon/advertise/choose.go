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
}

// Request holds the address options of a command such as init or join.
type Request struct {
	Command string     // the command, for error messages
	Found   netip.Addr // default advertise address, if already known
	Six     *bool      // whether the cluster's data path is IPv6; nil if unknown

	Advertise, Listen, DataPath string // flag values, or ""
}

// Choose resolves r against the host's addresses.
func Choose(r Request, host []Candidate) (a store.Addresses, err error) {
	a.Advertise = r.Found
	translated, err := netip.ParseAddr(r.Advertise)
	here := func(c Candidate) bool { return c.Addr == translated.Unmap() }
	switch {
	case err == nil && r.Found.IsValid() && !slices.ContainsFunc(host, here):
		// The address is not local, but may be reachable through 1:1 NAT. A manager verifies that.
		a.Advertise, a.Underlay = translated.Unmap(), r.Found
	case r.Advertise != "" || !r.Found.IsValid():
		a.Advertise, err = byFlag(r.Command, "--advertise-addr", r.Advertise, host)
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
	a.DataPath = a.Advertise
	if r.DataPath != "" || r.Six != nil && a.DataPath.Is6() != *r.Six {
		fit := host
		if r.Six != nil {
			if fit = family(host, *r.Six); len(fit) == 0 {
				return a, overlay.Errorf(overlay.Invalid,
					"the cluster's data path uses %s, but this host has no global %[1]s address; assign one", familyName(*r.Six))
			}
		}
		a.DataPath, err = byFlag(r.Command, "--data-path-addr", r.DataPath, fit)
		if err != nil {
			return a, err
		}
	}
	return Follow(a, host), nil
}

// byFlag resolves a flag's value, which is a local address, an interface name, or empty to select
// the only candidate. If the choice is ambiguous, the error suggests a command for each candidate.
// command is the subcommand with its other arguments.
func byFlag(command, flag, value string, all []Candidate) (netip.Addr, error) {
	if value == "" {
		return only(command, flag, all)
	}
	if a, err := netip.ParseAddr(value); err == nil {
		if !slices.ContainsFunc(all, func(c Candidate) bool { return c.Addr == a.Unmap() }) {
			return a, overlay.Errorf(overlay.Invalid, "invalid %s %s: not an address of this host, which has %s",
				flag, value, list(all))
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
			flag, value, list(all))
	}
	return only(command, flag, on)
}

// only returns the only candidate, preferring IPv4 over IPv6.
func only(command, flag string, all []Candidate) (netip.Addr, error) {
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

func list(all []Candidate) string {
	var s []string
	for _, c := range all {
		s = append(s, c.Addr.String()+" ("+c.Link+")")
	}
	if len(s) == 0 {
		return "none"
	}
	return strings.Join(s, ", ")
}

func family(all []Candidate, six bool) (out []Candidate) {
	for _, c := range all {
		if c.Addr.Is6() == six {
			out = append(out, c)
		}
	}
	return out
}

func familyName(six bool) string {
	if six {
		return "IPv6"
	}
	return "IPv4"
}

// Package advertise says where a node answers: at which of its host's addresses, by what it was told
// and by what the host has now.
package advertise

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
)

// Candidate is an address of this host that others might reach it by.
type Candidate struct {
	Link string
	Addr netip.Addr
}

// Request is what a node was told of its addresses, as init and join have it.
type Request struct {
	Command string     // init or join, for messages
	Found   netip.Addr // the advertised one where it is known by other means
	Six     *bool      // the data path's family, where the cluster has one

	Advertise, Listen, DataPath string // of the flags, or ""
}

// Choose finds the addresses that a request means, of those that the host has.
func Choose(r Request, host []Candidate) (a store.Addresses, err error) {
	a.Advertise = r.Found
	translated, err := netip.ParseAddr(r.Advertise)
	here := func(c Candidate) bool { return c.Addr == translated.Unmap() }
	switch {
	case err == nil && r.Found.IsValid() && !slices.ContainsFunc(host, here):
		// Not this host's: others may reach it by it all the same (1:1 NAT). A manager tries.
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
					"the data path of this cluster is %s, and this host has no global %[1]s address; give it one", familyName(*r.Six))
			}
		}
		a.DataPath, err = byFlag(r.Command, "--data-path-addr", r.DataPath, fit)
		if err != nil {
			return a, err
		}
	}
	return Follow(a, host), nil
}

// byFlag finds the address that a flag means: an address of this host, or an interface with
// one address of a family. With an empty value it is the only candidate there is; several
// are an error with a ready command for each. command is the verb and its other arguments.
func byFlag(command, flag, value string, all []Candidate) (netip.Addr, error) {
	if value == "" {
		return only(command, flag, all)
	}
	if a, err := netip.ParseAddr(value); err == nil {
		if !slices.ContainsFunc(all, func(c Candidate) bool { return c.Addr == a.Unmap() }) {
			return a, overlay.Errorf(overlay.Invalid, "%s %s is no address of this host; it has %s",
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
			"%s %q is neither an IP address nor an interface with a global one; this host has %s",
			flag, value, list(all))
	}
	return only(command, flag, on)
}

// only is the one candidate. An IPv4 address goes before the IPv6 ones of the same host.
func only(command, flag string, all []Candidate) (netip.Addr, error) {
	pick := slices.DeleteFunc(slices.Clone(all), func(c Candidate) bool { return !c.Addr.Is4() })
	if len(pick) == 0 {
		pick = all
	}
	switch len(pick) {
	case 0:
		return netip.Addr{}, overlay.Errorf(overlay.Invalid,
			"this host has no global address on a real interface; give it one, or name one with %s",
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

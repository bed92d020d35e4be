package main

import (
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
)

// policyFlags are the flags for a service's policy, the same when it is made and changed.
type policyFlags struct {
	u       overlay.PolicyUpdate
	weights []pair[float64]
	from    [][]netip.Prefix
}

func (f *policyFlags) add(fs *pflag.FlagSet) {
	word(fs, &f.u.Prefer, "prefer", "local|zone|none", "use only backends on the same node, or on nodes with the same label zone, while one of them is healthy",
		parseOrNone[overlay.Prefer])
	word(fs, &f.u.Affinity, "affinity", "client|none",
		"give all connections from one address the same backend", parseOrNone[overlay.Affinity])
	wordList(fs, &f.weights, "weight", "workload=number",
		"share of a backend, from 0.01 to 100; default 1", parseWeight)
	word(fs, &f.u.SlowStart, "slow-start", "duration",
		"time in which a new backend's share grows from a tenth to the whole", parseSlowStart)
	wordList(fs, &f.from, "allow-from", "cidr|any",
		"all who may call its published ports, by address or subnet", parseAllowFrom)
	optionalBool(fs, &f.u.HideClient, "hide-client",
		"backends on other nodes see the called node's transit address, not the client's")
	optionalBool(fs, &f.u.ProxyProtocol, "proxy-protocol",
		"backends expect the PROXY header of a load balancer in front; HTTP probes send one too")
}

// update is what the flags ask for.
func (f *policyFlags) update() (overlay.PolicyUpdate, error) {
	u := f.u
	if u.Weights = toMap(f.weights); f.from != nil {
		u.AllowFrom = []netip.Prefix{}
	}
	for _, from := range f.from {
		if from == nil && len(f.from) > 1 {
			return u, overlay.Errorf(overlay.Invalid,
				"--allow-from any lets everybody call; drop it, or the subnets")
		}
		u.AllowFrom = append(u.AllowFrom, from...)
	}
	return u, nil
}

// optionalBool adds a switch that stays nil unless it is given.
func optionalBool(fs *pflag.FlagSet, to **bool, name, help string) {
	word(fs, to, name, "bool", help, func(option, s string) (*bool, error) {
		on, err := strconv.ParseBool(s)
		if err != nil {
			err = overlay.Errorf(overlay.Invalid, "%s=%q is unknown; use true or false", option, s)
		}
		return &on, err
	})
	fs.Lookup(name).NoOptDefVal = "true"
}

func parseOrNone[T ~string](option, s string) (*T, error) {
	if s == "none" {
		return new(T), nil
	}
	s, err := nonEmpty(option, s)
	return new(T(s)), err
}

func parseWeight(option, s string) (pair[float64], error) {
	name, number, _ := strings.Cut(s, "=")
	w, err := strconv.ParseFloat(number, 64)
	if err != nil {
		err = overlay.Errorf(overlay.Invalid, "%s %q is no weight; write it as web1=3", option, s)
	}
	return pair[float64]{name, w}, err
}

func parseSlowStart(option, s string) (*time.Duration, error) {
	d, err := time.ParseDuration(s)
	if err != nil {
		err = overlay.Errorf(overlay.Invalid, "%s %q is no duration; write it as 30s", option, s)
	}
	return &d, err
}

// parseAllowFrom reads a subnet or an address; any is none.
func parseAllowFrom(option, s string) ([]netip.Prefix, error) {
	if s == "any" {
		return nil, nil
	}
	if a, err := netip.ParseAddr(s); err == nil {
		return []netip.Prefix{netip.PrefixFrom(a, a.BitLen())}, nil
	}
	p, err := netip.ParsePrefix(s)
	if err != nil {
		err = overlay.Errorf(overlay.Invalid,
			"%s %q is no address or subnet; write it as 192.0.2.0/24", option, s)
	}
	return []netip.Prefix{p}, err
}

// policyRow is a policy under the names that its JSON has.
type policyRow struct {
	Prefer        overlay.Prefer     `json:",omitempty"`
	Affinity      overlay.Affinity   `json:",omitempty"`
	Weights       map[string]float64 `json:",omitempty"`
	SlowStart     string             `json:",omitempty"`
	HideClient    bool               `json:",omitempty"`
	AllowFrom     []netip.Prefix     `json:",omitempty"`
	ProxyProtocol bool               `json:",omitempty"`
}

func newPolicyRow(p overlay.Policy) policyRow {
	r := policyRow{p.Prefer, p.Affinity, p.Weights, "", p.HideClient, p.AllowFrom, p.ProxyProtocol}
	if p.SlowStart != 0 {
		r.SlowStart = p.SlowStart.String()
	}
	return r
}

// notePolicy says what of a policy that was just set may not be as meant.
func notePolicy(c *cli, s overlay.ServiceRow, set overlay.PolicyUpdate) {
	if !set.IsZero() && s.Policy.ProxyProtocol && len(s.Policy.AllowFrom) == 0 {
		c.note("warning: whoever calls %s can claim any address in a PROXY header; name the load balancer with --allow-from", s.Name)
	}
	for _, name := range slices.Sorted(maps.Keys(set.Weights)) {
		if len(s.Backends) > 0 && set.Weights[name] != 1 && !slices.ContainsFunc(s.Backends,
			func(b overlay.BackendRow) bool { return b.Workload == name }) {
			c.note("note: no workload %s is behind %s yet; its weight counts when it is",
				name, s.Name)
		}
	}
}

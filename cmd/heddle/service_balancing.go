package main

import (
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/internal/duration"
	"github.com/heddle-net/heddle/overlay"
)

// balancingFlags holds the load balancing flags shared by service create and service update. The API
// calls these settings a service's policy.
type balancingFlags struct {
	given     overlay.PolicyUpdate
	weights   []pair[float64]
	allowFrom [][]netip.Prefix
}

func (f *balancingFlags) add(fs *pflag.FlagSet) {
	trimmedFlag(fs, &f.given.Prefer, "prefer", "local|zone|none",
		"prefer healthy backends on the same node (local) or on nodes with the same zone label (zone)",
		parseOrNone[overlay.Prefer])
	trimmedFlag(fs, &f.given.Affinity, "affinity", "client|none",
		"session affinity: client sends all connections from one IP to the same backend", parseOrNone[overlay.Affinity])
	listFlag(fs, &f.weights, "weight", "workload=number",
		"load balancing weight of a backend, from 0.01 to 100; 1 if omitted", parseWeight)
	trimmedFlag(fs, &f.given.SlowStart, "slow-start", "duration",
		"time over which a new backend's weight ramps up from 10% to 100%", parseOptionalDuration)
	trimmedFlag(fs, &f.given.CloseAfter, "close-after", "duration",
		"reset the connections to a backend whose host has been unreachable for this long, from 5s to 24h; 0 keeps them",
		parseOptionalDuration)

	listFlag(fs, &f.allowFrom, "allow-from", "cidr|any",
		"source allowlist for the published ports: an IP or subnet, or any", parseAllowFrom)
	optionalBool(fs, &f.given.HideClient, "hide-client",
		"do not preserve the source IP: backends on other nodes see the ingress node's transit address")
	optionalBool(fs, &f.given.ProxyProtocol, "proxy-protocol",
		"backends expect a PROXY protocol header from an external load balancer; HTTP health checks send one too")
}

// update builds the update from the parsed flags.
func (f *balancingFlags) update() (overlay.PolicyUpdate, error) {
	u := f.given
	u.Weights = toMap(f.weights)

	if f.allowFrom != nil {
		u.AllowFrom = []netip.Prefix{} // unlike nil, an empty list removes the allowlist
	}
	for _, from := range f.allowFrom {
		if from == nil && len(f.allowFrom) > 1 {
			return u, overlay.Errorf(overlay.Invalid,
				"cannot combine --allow-from any with addresses or subnets")
		}
		u.AllowFrom = append(u.AllowFrom, from...)
	}
	return u, nil
}

// optionalBool adds a boolean flag whose value stays nil unless the flag is given.
func optionalBool(fs *pflag.FlagSet, to **bool, name, help string) {
	trimmedFlag(fs, to, name, "bool", help, func(option, s string) (*bool, error) {
		on, err := strconv.ParseBool(s)
		if err != nil {
			err = overlay.Errorf(overlay.Invalid, "invalid %s=%q: use true or false", option, s)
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
		err = overlay.Errorf(overlay.Invalid, "invalid %s %q: expected workload=number, such as web1=3", option, s)
	}
	return pair[float64]{name, w}, err
}

func parseOptionalDuration(option, s string) (*time.Duration, error) {
	d, err := duration.Parse(s)
	if err != nil {
		err = overlay.Errorf(overlay.Invalid, "invalid %s %q: expected a duration such as 30s", option, s)
	}
	return &d, err
}

// parseAllowFrom parses a subnet or an address. It returns nil for "any".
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
			"invalid %s %q: expected an address or subnet, such as 192.0.2.0/24", option, s)
	}
	return []netip.Prefix{p}, err
}

// balancingRow is a service's load balancing settings, with field names that match its JSON output.
type balancingRow struct {
	Prefer        overlay.Prefer     `json:",omitempty"`
	Affinity      overlay.Affinity   `json:",omitempty"`
	Weights       map[string]float64 `json:",omitempty"`
	SlowStart     string             `json:",omitempty"`
	CloseAfter    string             `json:",omitempty"`
	HideClient    bool               `json:",omitempty"`
	AllowFrom     []netip.Prefix     `json:",omitempty"`
	ProxyProtocol bool               `json:",omitempty"`
}

func newBalancingRow(p overlay.Policy) balancingRow {
	r := balancingRow{
		Prefer:        p.Prefer,
		Affinity:      p.Affinity,
		Weights:       p.Weights,
		HideClient:    p.HideClient,
		AllowFrom:     p.AllowFrom,
		ProxyProtocol: p.ProxyProtocol,
	}
	if p.SlowStart != 0 {
		r.SlowStart = p.SlowStart.String()
	}
	if p.CloseAfter != 0 {
		r.CloseAfter = p.CloseAfter.String()
	}
	return r
}

// noteBalancing warns about likely mistakes in load balancing settings that were just set.
func (c *cli) noteBalancing(s overlay.ServiceRow, set overlay.PolicyUpdate) {
	if !set.IsZero() && s.Policy.ProxyProtocol && len(s.Policy.AllowFrom) == 0 {
		c.note("warning: any client of %s can spoof its address in a PROXY header; restrict access to the load balancer with --allow-from", s.Name)
	}

	for _, name := range slices.Sorted(maps.Keys(set.Weights)) {
		isBackend := slices.ContainsFunc(s.Backends, func(b overlay.BackendRow) bool { return b.Workload == name })
		if !isBackend && len(s.Backends) > 0 && set.Weights[name] != 1 {
			c.note("note: workload %s is not a backend of %s yet; its weight applies once it is",
				name, s.Name)
		}
	}
}

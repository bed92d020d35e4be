package manifest

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/portspec"
)

// settings is the [cluster] table. A zero field is not declared, and stays as it is.
type settings struct {
	overlay.ClusterUpdate
	// Only `heddle init` sets these.
	dataPathPort uint16
	maskLength   int
}

var clusterKind = kind[settings]{
	table: "cluster", noun: "cluster settings",
	keys: []key[settings]{
		{name: "default-addr-pool", shape: list, set: addPool, get: func(s *settings) []string { return toStrings(s.AddPools) }},
		valueKey("default-addr-pool-mask-length", literal, func(s *settings) *int { return &s.maskLength }, parseCount),
		valueKey("data-path-port", literal, func(s *settings) *uint16 { return &s.dataPathPort }, portspec.Port),
		valueKey("transit-subnet", text, func(s *settings) *netip.Prefix { return &s.TransitSubnet }, parseTransitSubnet),
		{name: "publishable-ports", shape: list, set: addPublishable, get: getPublishable},
		{name: "read-only-workers", shape: literal, set: setReadOnly, get: getReadOnly},
		valueKey("rotate-keys", text, func(s *settings) *overlay.Cycle { return &s.RotateKeys }, overlay.ParseCycle),
		valueKey("rotate-ca", text, func(s *settings) *overlay.Cycle { return &s.RotateCA }, overlay.ParseCycle),
		valueKey("election-timeout", text, func(s *settings) *time.Duration { return &s.ElectionTimeout }, overlay.ParseElectionTimeout),
	},
	remedies: map[string]string{"autolock": "autolock creates a secret, so enable it with `heddle update --autolock`"},
}

// parseSettings reads the [cluster] table, in which an empty list of ports differs from none at all.
func parseSettings(t table) (settings, error) {
	s, err := clusterKind.parse(t)
	if _, set := t.values["publishable-ports"]; set && s.Publishable == nil {
		s.Publishable = overlay.PortList{}
	}
	return s, err
}

func addPool(s *settings, value string) error {
	pool, err := parseSubnet("default-addr-pool", value)
	if i := slices.IndexFunc(s.AddPools, pool.Overlaps); err == nil && i >= 0 {
		return fmt.Errorf("address pools %s and %s overlap; remove one of them", s.AddPools[i], pool)
	}
	s.AddPools = append(s.AddPools, pool)
	return err
}

// parseSubnet parses a subnet without host bits.
func parseSubnet(option, s string) (netip.Prefix, error) {
	p, err := overlay.ParsePrefix(option, s)
	if err == nil && p != p.Masked() {
		return p, fmt.Errorf("invalid %s %s: it has host bits set; use %s", option, p, p.Masked())
	}
	return p, err
}

func parseTransitSubnet(option, s string) (netip.Prefix, error) {
	p, err := overlay.ParsePrefix(option, s)
	return p, cmp.Or(err, overlay.ValidateTransitSubnet(p))
}

func addPublishable(s *settings, value string) error {
	ports, err := overlay.ParsePortList("publishable-ports", value)
	s.Publishable = s.Publishable.With(ports...)
	return err
}

func getPublishable(s *settings) []string {
	if s.Publishable == nil {
		return nil
	}
	return strings.Split(s.Publishable.String(), ",")
}

func setReadOnly(s *settings, value string) error {
	on, err := parseBool("read-only-workers", value)
	s.ReadOnlyWorkers = &on
	return err
}

func getReadOnly(s *settings) []string {
	if s.ReadOnlyWorkers == nil {
		return nil
	}
	return []string{strconv.FormatBool(*s.ReadOnlyWorkers)}
}

// settingsOf returns the settings that are in force, with the defaults filled in.
func settingsOf(params overlay.Params) settings {
	s := settings{dataPathPort: params.DataPathPort, maskLength: params.PoolBits4}
	s.ClusterUpdate = overlay.ClusterUpdate{
		AddPools:        params.Pools,
		Publishable:     params.Publishable,
		RotateKeys:      cmp.Or(params.RotateKeys, overlay.DefaultKeyRotation),
		RotateCA:        cmp.Or(params.RotateCA, overlay.Never),
		TransitSubnet:   cmp.Or(params.TransitSubnet, overlay.LegacyTransitSubnet),
		ReadOnlyWorkers: &params.ReadOnlyWorkers,
		ElectionTimeout: cmp.Or(params.ElectionTimeout, overlay.DefaultElectionTimeout),
	}
	if s.Publishable == nil {
		s.Publishable = overlay.DefaultPublishable
	}
	return s
}

func (p *planner) planSettings() {
	d, ok := p.cluster[""]
	if !ok {
		return
	}

	have, want := settingsOf(p.current.params), d.value
	next, u := updateSettings(have, want)
	for _, pool := range u.AddPools {
		p.add(checkPool(d.table, p.current.params, pool))
	}

	fixed := next
	fixed.dataPathPort, fixed.maskLength = cmp.Or(want.dataPathPort, have.dataPathPort), cmp.Or(want.maskLength, have.maskLength)
	p.add(clusterKind.checkReached(d.table, next, fixed,
		"remove the key, or create the cluster with the flag of that name in `heddle init`"))

	if diff := clusterKind.diff(have, next); len(diff) > 0 {
		p.schedule(clusterKind.change(Update, "", diff, requests(errManagersOnly, overlay.Step{UpdateCluster: &u})))
	}
	p.current.params.TransitSubnet = cmp.Or(u.TransitSubnet, p.current.params.TransitSubnet)
}

// updateSettings returns the update for the declared settings that differ, and its result. Address
// pools are only added.
func updateSettings(have, want settings) (next settings, u overlay.ClusterUpdate) {
	next = have
	u.AddPools = without(want.AddPools, have.AddPools)
	next.AddPools = slices.Concat(have.AddPools, u.AddPools)

	if want.Publishable != nil && !slices.Equal(want.Publishable, have.Publishable) {
		u.Publishable, next.Publishable = want.Publishable, want.Publishable
	}
	if want.ReadOnlyWorkers != nil && *want.ReadOnlyWorkers != *have.ReadOnlyWorkers {
		u.ReadOnlyWorkers, next.ReadOnlyWorkers = want.ReadOnlyWorkers, want.ReadOnlyWorkers
	}
	if want.TransitSubnet.IsValid() && want.TransitSubnet != have.TransitSubnet {
		u.TransitSubnet, next.TransitSubnet = want.TransitSubnet, want.TransitSubnet
	}
	if want.RotateKeys != 0 && want.RotateKeys != have.RotateKeys {
		u.RotateKeys, next.RotateKeys = want.RotateKeys, want.RotateKeys
	}
	if want.RotateCA != 0 && want.RotateCA != have.RotateCA {
		u.RotateCA, next.RotateCA = want.RotateCA, want.RotateCA
	}
	if want.ElectionTimeout != 0 && want.ElectionTimeout != have.ElectionTimeout {
		u.ElectionTimeout, next.ElectionTimeout = want.ElectionTimeout, want.ElectionTimeout
	}
	return next, u
}

// checkPool returns an error if an address pool cannot be added.
func checkPool(t table, params overlay.Params, pool netip.Prefix) error {
	if i := slices.IndexFunc(params.Pools, pool.Overlaps); i >= 0 {
		return t.errorf("default-addr-pool",
			"%s overlaps the cluster's pool %s, which cannot be removed; use another, or create the cluster with `heddle init --default-addr-pool %[1]s`",
			pool, params.Pools[i])
	}

	bits := params.PoolBits4
	if pool.Addr().Is6() {
		bits = params.PoolBits6
	}
	if pool.Bits() > bits {
		return t.errorf("default-addr-pool", "%s cannot be divided into /%d subnets; use a larger pool", pool, bits)
	}
	return nil
}

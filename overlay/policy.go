package overlay

import (
	"maps"
	"net/netip"
	"slices"
	"time"
)

// Policy is which of a service's backends gets a connection, who may call, and as whom backends see
// a client. The zero value gives all backends the same share, and lets everybody call. Level 9.
type Policy struct {
	Prefer   Prefer   `json:"prefer,omitempty"`
	Affinity Affinity `json:"affinity,omitempty"`
	// shares by the names of workloads, from 0.01 to 100; others have 1
	Weights map[string]float64 `json:"weights,omitempty"`
	// the time in which the share of a backend grows to the whole, once it is in rotation
	SlowStart time.Duration `json:"slowStart,omitempty"`
	// backends on other nodes see the called node's transit address in place of the client's
	HideClient bool `json:"hideClient,omitempty"`
	// who may call published ports, besides a node's own programs; empty is everybody
	AllowFrom []netip.Prefix `json:"allowFrom,omitempty"`
	// backends expect the PROXY header of a load balancer in front, so that probes send one too
	ProxyProtocol bool `json:"proxyProtocol,omitempty"`
}

// Prefer is which backends are used alone while one of them is in rotation; "" is none.
type Prefer string

const (
	PreferLocal Prefer = "local" // those on the node that is called, or that the client is on
	PreferZone  Prefer = "zone"  // those on nodes that have the same ZoneLabel as that node
)

// ZoneLabel is the label of a node that names its zone.
const ZoneLabel = "zone"

// Affinity is what connections that get the same backend have in common; "" is nothing.
type Affinity string

const AffinityClient Affinity = "client" // the client's address

// SettingPolicy is, for people, what waits for IngressLevel.
const SettingPolicy = "setting how a service is balanced, or who may call it,"

const (
	maxWeights   = 256
	maxAllowFrom = 256
)

// IsZero says whether nothing is asked for.
func (p Policy) IsZero() bool {
	return p.Prefer == "" && p.Affinity == "" && len(p.Weights)+len(p.AllowFrom) == 0 &&
		p.SlowStart == 0 && !p.HideClient && !p.ProxyProtocol
}

func (p Policy) validate() error {
	switch {
	case !slices.Contains([]Prefer{"", PreferLocal, PreferZone}, p.Prefer):
		return Errorf(Invalid, "--prefer %.40q is unknown; use local, zone or none", p.Prefer)
	case p.Affinity != "" && p.Affinity != AffinityClient:
		return Errorf(Invalid, "--affinity %.40q is unknown; use client or none", p.Affinity)
	case p.Affinity != "" && (p.Prefer != "" || p.SlowStart != 0):
		return Errorf(Invalid, "--affinity keeps a client with one backend, and --prefer and --slow-start would send it to others; use one or the other")
	case p.SlowStart != 0 && (p.SlowStart < time.Second || p.SlowStart > time.Hour):
		return Errorf(Invalid, "--slow-start %s is out of range; use 1s to 1h, or 0", p.SlowStart)
	case len(p.Weights) > maxWeights:
		return Errorf(Invalid, "%d weights are too many; use at most %d",
			len(p.Weights), maxWeights)
	case len(p.AllowFrom) > maxAllowFrom:
		return Errorf(Invalid, "%d subnets are too many for --allow-from; use at most %d",
			len(p.AllowFrom), maxAllowFrom)
	}
	for _, name := range slices.Sorted(maps.Keys(p.Weights)) {
		if err := ValidateName("workload", name); err != nil {
			return err
		}
		if w := p.Weights[name]; !(0.01 <= w && w <= 100) {
			return Errorf(Invalid, "weight %v of %s is out of range; use 0.01 to 100", w, name)
		}
	}
	for _, from := range p.AllowFrom {
		switch {
		case !from.IsValid() || from.Addr().Is4In6():
			return Errorf(Invalid, "--allow-from %s is no subnet; write it as 192.0.2.0/24", from)
		case from != from.Masked():
			return Errorf(Invalid, "--allow-from %s is an address in a subnet; write %s or %s",
				from, from.Masked(), from.Addr())
		}
	}
	return nil
}

// PolicyUpdate changes a Policy: what is not nil is there instead of the old. Level 9.
type PolicyUpdate struct {
	Prefer        *Prefer            `json:"prefer,omitempty"`
	Affinity      *Affinity          `json:"affinity,omitempty"`
	Weights       map[string]float64 `json:"weights,omitempty"` // to set; the others stay
	SlowStart     *time.Duration     `json:"slowStart,omitempty"`
	HideClient    *bool              `json:"hideClient,omitempty"`
	AllowFrom     []netip.Prefix     `json:"allowFrom,omitzero"` // an empty one is everybody
	ProxyProtocol *bool              `json:"proxyProtocol,omitempty"`
}

// IsZero says whether it changes nothing.
func (u PolicyUpdate) IsZero() bool {
	return u.Prefer == nil && u.Affinity == nil && len(u.Weights) == 0 && u.SlowStart == nil &&
		u.HideClient == nil && u.AllowFrom == nil && u.ProxyProtocol == nil
}

// Apply is the policy after the update, unchecked. The old one is left as it is.
func (u PolicyUpdate) Apply(p Policy) Policy {
	setIf(&p.Prefer, u.Prefer)
	setIf(&p.Affinity, u.Affinity)
	setIf(&p.SlowStart, u.SlowStart)
	setIf(&p.HideClient, u.HideClient)
	setIf(&p.ProxyProtocol, u.ProxyProtocol)
	if u.AllowFrom != nil {
		p.AllowFrom = append([]netip.Prefix(nil), u.AllowFrom...)
	}
	weights := maps.Collect(maps.All(p.Weights))
	maps.Copy(weights, u.Weights)
	maps.DeleteFunc(weights, func(_ string, w float64) bool { return w == 1 })
	if p.Weights = weights; len(weights) == 0 {
		p.Weights = nil
	}
	return p
}

func setIf[T any](to, from *T) {
	if from != nil {
		*to = *from
	}
}

// AllowCounts is what one node has counted at the published ports of a service with AllowFrom.
type AllowCounts struct {
	Allowed uint64 // connections and UDP flows
	Denied  uint64 // packets
}

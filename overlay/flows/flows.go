// Package flows defines the flow logs of `heddle flows`, and derives from them the policy that
// would allow the traffic and the connections that a policy would cut. It is pure.
package flows

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/policy"
)

// Verdict is what happened to a flow.
type Verdict string

const (
	Allowed Verdict = "allowed" // a rule allows it
	Denied  Verdict = "denied"  // it was dropped
	Audited Verdict = "audited" // no rule allows it, but the policy is in audit mode
	// Established is for TCP connections that were found in a workload's sockets, not in the log.
	Established Verdict = "established"
)

// Kinds of peers in addition to those of package policy.
const (
	Multicast policy.PartyKind = "multicast" // also the broadcast address
	DNSName   policy.PartyKind = "name"      // the destination of a flow with ProtoLookup
)

// ProtoLookup is the protocol of a flow that stands for DNS queries for an external name.
const ProtoLookup = "lookup"

// MaxNames is the maximum number of DNS names of a Peer.
const MaxNames = 8

// Peer is one end of a flow, as it was when the flow was last seen. A workload that still exists has
// its current tags.
type Peer struct {
	Kind policy.PartyKind
	Name string     `json:",omitempty"` // of a workload, or the name in a DNS query
	Node string     `json:",omitempty"` // of a workload
	Tags []string   `json:",omitempty"`
	Addr netip.Addr `json:",omitzero"`
	// IgnoredTags are those that the workload's node may not assign.
	IgnoredTags []string `json:",omitempty"`
	// Names are the DNS names from which the source resolved Addr, sorted.
	Names []string `json:",omitempty"`
}

// Party returns the peer as the policy evaluator sees it.
func (p Peer) Party() policy.Party {
	return policy.Party{
		Kind: p.Kind, Tags: p.Tags, IgnoredTags: p.IgnoredTags, Addr: p.Addr, Names: p.Names,
		TagsUnknown: p.Name == "", // the node had no record for the address
	}
}

// String returns the peer's name and address.
func (p Peer) String() string {
	name := p.Name
	switch {
	case len(p.Names) > 0:
		name = p.Names[0]
	case p.Kind == policy.Host:
		name = "host"
	}

	switch {
	case !p.Addr.IsValid():
		return name
	case name == "":
		return p.Addr.String()
	}
	return fmt.Sprintf("%s (%s)", name, p.Addr)
}

// Flow stands for all connections from one address to another on one port, with the same verdict.
type Flow struct {
	Network  overlay.NetworkID
	Verdict  Verdict
	From, To Peer
	// Proto is "tcp", "udp", "sctp", "icmp", ProtoLookup, or the number of another IP protocol.
	Proto       string
	Port        uint16 `json:",omitempty"` // destination port
	First, Last time.Time
	// Count is the number of log entries, of which the kernel writes about one per second. For
	// ProtoLookup it is the number of queries, and for Established the number of connections.
	Count uint64
}

// Key identifies a flow.
type Key struct {
	network          overlay.NetworkID
	verdict          Verdict
	from, to         netip.Addr
	fromName, toName string
	resolved         bool
	proto            string
	port             uint16
}

// Key returns the flow's key. A workload that reuses an address gets different keys.
func (f Flow) Key() Key {
	return Key{
		network:  f.Network,
		verdict:  f.Verdict,
		from:     f.From.Addr,
		to:       f.To.Addr,
		fromName: f.From.Name,
		toName:   f.To.Name,
		resolved: len(f.To.Names) > 0,
		proto:    f.Proto,
		port:     f.Port,
	}
}

// Service returns the port and protocol, as in "5432/tcp".
func (f Flow) Service() string {
	switch {
	case f.Proto == ProtoLookup:
		return "DNS lookup"
	case f.Proto == overlay.ProtoICMP:
		return f.Proto
	case slices.Contains(overlay.Protocols, f.Proto):
		return fmt.Sprintf("%d/%s", f.Port, f.Proto)
	}
	return "protocol " + f.Proto
}

// IsAllowedBy reports whether the rules of p allow the flow, whatever p's mode.
func (f Flow) IsAllowedBy(p *overlay.NetworkPolicy) bool {
	if f.Proto == ProtoLookup {
		return policy.MayResolve(p, f.From.Party(), f.To.Name)
	}
	flow := policy.Flow{From: f.From.Party(), To: f.To.Party(), Proto: f.Proto, Port: f.Port}
	return policy.Evaluate(p, flow).Allowed
}

// MaxFlows is the maximum number of flows in a Report.
const MaxFlows = 20000

// Query selects flows.
type Query struct {
	// Network is a name, ID or ID prefix. Empty selects all networks that have a policy.
	Network string `json:"network,omitempty"`
	Denied  bool   `json:"denied,omitempty"` // only denied flows, and audited ones that no rule allows
	// Established adds the workloads' TCP connections. It works for networks without a policy too.
	Established bool `json:"established,omitempty"`
	// After is the Next of an earlier report. It selects the flows that were seen since.
	After map[overlay.NodeID]time.Time `json:"after,omitempty"`
	Limit int                          `json:"limit,omitempty"` // most recent flows; the default is MaxFlows
}

// Report lists flows in the order in which they were last seen.
type Report struct {
	Flows []Flow
	// Omitted counts the log entries that were lost to the rate limit, and the flows that did not fit
	// into a node's table or into the report.
	Omitted uint64
	Missing []Missing                    `json:",omitempty"`
	Next    map[overlay.NodeID]time.Time `json:",omitempty"` // see Query.After
}

// Missing names a node whose flows a report lacks.
type Missing struct{ Node, Reason string }

// Merge joins reports, and keeps at most limit flows, or MaxFlows if limit is 0. A flow between two
// nodes is logged by both, and is listed once.
func Merge(limit int, reports ...Report) Report {
	merged := Report{Flows: []Flow{}, Next: map[overlay.NodeID]time.Time{}}
	index := map[Key]int{} // position in merged.Flows
	for _, r := range reports {
		merged.Omitted += r.Omitted
		merged.Missing = append(merged.Missing, r.Missing...)
		maps.Copy(merged.Next, r.Next)

		for _, f := range r.Flows {
			if i, seen := index[f.Key()]; seen {
				merged.Flows[i] = combine(merged.Flows[i], f)
				continue
			}
			index[f.Key()] = len(merged.Flows)
			merged.Flows = append(merged.Flows, f)
		}
	}
	slices.SortFunc(merged.Flows, func(a, b Flow) int { return cmp.Or(a.Last.Compare(b.Last), compareEnds(a, b)) })

	if limit <= 0 || limit > MaxFlows {
		limit = MaxFlows
	}
	if extra := len(merged.Flows) - limit; extra > 0 {
		merged.Flows = merged.Flows[extra:]
		merged.Omitted += uint64(extra)
	}
	return merged
}

// combine joins two nodes' entries for one flow. The more recent entry describes the ends.
func combine(older, newer Flow) Flow {
	if older.Last.After(newer.Last) {
		older, newer = newer, older
	}
	newer.Count = max(newer.Count, older.Count)
	if older.First.Before(newer.First) {
		newer.First = older.First
	}
	return newer
}

func compareEnds(a, b Flow) int {
	return cmp.Or(
		cmp.Compare(a.From.Name, b.From.Name),
		a.From.Addr.Compare(b.From.Addr),
		cmp.Compare(a.To.Name, b.To.Name),
		a.To.Addr.Compare(b.To.Addr),
		cmp.Compare(a.Proto, b.Proto),
		cmp.Compare(a.Port, b.Port),
		cmp.Compare(a.Verdict, b.Verdict),
	)
}

package datapath

import (
	"net/netip"
	"slices"
)

// EgressIPs holds the rules for egress IPs in one namespace. A network's namespace sends the
// outbound traffic of selected workloads to a gateway node. There, it translates the source to an
// intermediate address, which the host translates to the egress IP.
type EgressIPs struct {
	NS    NS
	Owner Owner

	// Sources maps intermediate addresses to egress IPs, and packets from any other address in Pools
	// are dropped. They are the only fields set for the host.
	Sources []UplinkSource
	Pools   []netip.Prefix

	Bridge, Device, Uplink string
	GatewayMAC             MAC            // local workloads send to it, and other nodes do not
	Exempt                 []netip.Prefix // destinations that only make sense on the workload's node
	Rules                  []EgressRule   // the first match applies
	// Workloads is set if a rule selects only some. It lists the local workloads that have egress,
	// and the selected remote ones on a gateway. Traffic from any other is dropped.
	Workloads []EgressWorkload
	Kept      []KeptAddr // set by Diff
}

// EgressAction is what a node does with the outbound traffic that a rule matches.
type EgressAction uint8

const (
	EgressDrop      EgressAction = iota // there is no gateway at the moment
	EgressReject                        // there is no egress IP for the address family
	EgressForward                       // another node is the gateway
	EgressTranslate                     // this node is the gateway
)

// EgressRule applies to one egress IP and destination.
type EgressRule struct {
	Name   string // of the egress IP
	Number uint8  // of the egress IP; not 0
	All    bool   // it selects all workloads, instead of those whose Selected has Number
	To     netip.Prefix
	Action EgressAction
	Mark   uint16 // for EgressForward, selects the route to the gateway
	// Inner is the intermediate address for EgressTranslate. If it is zero, the traffic is
	// masqueraded like any other.
	Inner netip.Addr
}

// EgressWorkload is a workload, with the numbers of the egress IPs that select it.
type EgressWorkload struct {
	MAC      MAC // zero for a remote workload
	IPs      []netip.Addr
	Selected []uint8
}

func (e EgressIPs) At() LinkKey   { return LinkKey{NS: e.NS} }
func (e EgressIPs) For() Owner    { return e.Owner }
func (EgressIPs) Kind() TableKind { return TableKind{"egress IPs", "egress-ips", BeforeLinks} }

// IsSelective reports whether a rule selects only some workloads.
func (e EgressIPs) IsSelective() bool {
	return slices.ContainsFunc(e.Rules, func(r EgressRule) bool { return !r.All })
}

// Matcher returns a function that finds the rule for a workload's outbound packet. It reports false
// if the packet leaves in the ordinary way.
func (e EgressIPs) Matcher() func(from, to netip.Addr) (EgressRule, bool) {
	selected := e.selections()
	return func(from, to netip.Addr) (EgressRule, bool) {
		if slices.ContainsFunc(e.Exempt, func(p netip.Prefix) bool { return p.Contains(to) }) {
			return EgressRule{}, false
		}
		for _, r := range e.Rules {
			if r.To.Contains(to) && (r.All || slices.Contains(selected[from], r.Number)) {
				return r, true
			}
		}
		return EgressRule{}, false
	}
}

// MayLack returns a function that reports whether an address may belong to a selected workload that
// has not been heard of yet.
func (e EgressIPs) MayLack() func(netip.Addr) bool {
	isSelective, kept := e.IsSelective(), map[netip.Addr]bool{}
	for _, a := range e.Kept {
		kept[a.IP] = true
	}
	return func(a netip.Addr) bool { return isSelective && kept[a] }
}

func (e EgressIPs) selections() map[netip.Addr][]uint8 {
	all := make(map[netip.Addr][]uint8, len(e.Workloads))
	for _, w := range e.Workloads {
		for _, ip := range w.IPs {
			all[ip] = w.Selected
		}
	}
	return all
}

// KeepsFlows reports whether all flows that were correct under prev still are, because only
// workloads were added or removed.
func (e EgressIPs) KeepsFlows(prev EgressIPs) bool {
	if !slices.Equal(e.Kept, prev.Kept) { // the flows of unknown workloads were not checked
		return false
	}

	now := e.selections()
	for ip, before := range prev.selections() {
		if selected, exists := now[ip]; exists && !slices.Equal(selected, before) {
			return false
		}
	}
	return slices.Equal(e.Rules, prev.Rules) && slices.Equal(e.Sources, prev.Sources)
}

package datapath

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
)

// EgressIPs holds the rules for egress IPs in one namespace. A network's namespace sends the
// outbound traffic of selected workloads to a gateway node. There, it translates the source to an
// intermediate address, which the host translates to the egress IP. Key: NS.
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

	// Partial means that Workloads may lack remote ones, so the installed rules are kept unless
	// something else has changed.
	Partial bool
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

// At returns the key of its namespace.
func (e EgressIPs) At() LinkKey { return LinkKey{NS: e.NS} }

// For returns the owner.
func (e EgressIPs) For() Owner   { return e.Owner }
func (EgressIPs) object() string { return "egress-ips" }

// Digest returns a hash of everything that the kernel's rules depend on, or "" if there are none.
// Its first localDigestLen characters do not depend on remote workloads.
func (e EgressIPs) Digest() string {
	if len(e.Rules)+len(e.Sources) == 0 {
		return ""
	}
	e.Partial = false
	all := sha256.Sum256(fmt.Append(nil, e))
	e.Workloads = slices.DeleteFunc(slices.Clone(e.Workloads), func(w EgressWorkload) bool { return w.MAC == MAC{} })
	local := sha256.Sum256(fmt.Append(nil, e))
	return fmt.Sprintf("%x%x", local[:localDigestLen/2], all[:8])
}

const localDigestLen = 16

func (e EgressIPs) equal(o EgressIPs) bool { return reflect.DeepEqual(e, o) }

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
	now := e.selections()
	for ip, before := range prev.selections() {
		if selected, exists := now[ip]; exists && !slices.Equal(selected, before) {
			return false
		}
	}
	return slices.Equal(e.Rules, prev.Rules) && slices.Equal(e.Sources, prev.Sources)
}

// egressIPs is the object kind for State.EgressIPs.
var egressIPs = object{
	name:  EgressIPs{}.object(),
	clone: func(to, from *State) { to.EgressIPs = cloneMap(from.EgressIPs) },
	drift: func(cached, observed *State) uint64 {
		return differing(cached.EgressIPs, observed.EgressIPs, equal)
	},
	lines: func(s *State) (out []string) {
		for ns, digest := range s.EgressIPs {
			out = append(out, fmt.Sprintf("egress-ips %s %s", ns, digest))
		}
		return out
	},
}

// SetEgressIPs writes the rules, and terminates the flows whose translation no longer matches them.
type SetEgressIPs struct{ EgressIPs }

func (o SetEgressIPs) String() string { return fmt.Sprintf("set egress IPs of %s", o.NS) }
func (o SetEgressIPs) apply(s *State) { s.EgressIPs[o.NS] = o.Digest() }

func (o SetEgressIPs) describeObserved(s *State) string {
	_, exists := s.EgressIPs[o.NS]
	return describeRow(exists, false, "rules of egress IPs differ")
}

// DelEgressIPs removes the rules, and terminates the flows that used an egress IP.
type DelEgressIPs struct{ EgressIPs }

func (o DelEgressIPs) String() string               { return fmt.Sprintf("delete egress IPs of %s", o.NS) }
func (o DelEgressIPs) apply(s *State)               { delete(s.EgressIPs, o.NS) }
func (DelEgressIPs) describeObserved(*State) string { return notWanted }

// addEgressIPs runs before links are added, so that a workload's first packet meets the rules.
func (d *differ) addEgressIPs() {
	for _, e := range d.want.EgressIPs {
		have, want := d.have.EgressIPs[e.NS], e.Digest()
		if have != want && (!e.Partial || want == "" || !strings.HasPrefix(have, want[:localDigestLen])) {
			d.emit(SetEgressIPs{e})
		}
	}
}

func (d *differ) delEgressIPs() {
	var old []NS
	for ns := range d.have.EgressIPs {
		if !d.removedNS[ns] && !slices.ContainsFunc(d.want.EgressIPs, func(e EgressIPs) bool { return e.NS == ns }) {
			old = append(old, ns)
		}
	}
	slices.SortFunc(old, compareNS)
	for _, ns := range slices.Backward(old) { // the host last, while a network may still rely on it
		d.emit(DelEgressIPs{EgressIPs{NS: ns}})
	}
}

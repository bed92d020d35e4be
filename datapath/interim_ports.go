package datapath

import (
	"net/netip"
	"slices"
)

// InterimPorts filters the host's published ports for the length of one pass. It drops each forwarded
// packet that Next would not admit, so that only clients of both the installed and the next ports get in.
// It needs no knowledge of the installed ones, which a daemon lacks after a start.
type InterimPorts struct {
	Owner   Owner
	Uplinks []netip.Prefix // covers the destinations of all published ports
	Next    []PortForward
}

func (InterimPorts) At() LinkKey  { return LinkKey{} }
func (p InterimPorts) For() Owner { return p.Owner }
func (InterimPorts) Kind() TableKind {
	return TableKind{"interim port filter", "entrance", AfterRoutes}
}

// restrictPorts installs InterimPorts if the host's ports and a network's rules behind them both change.
//
// The host has the allowlists, and a network's namespace has the policy and the backends. No
// transaction spans both, so a wider policy would otherwise take effect behind a port that is about
// to be closed.
func (d *differ) restrictPorts() {
	installed, exists := d.have.Tables[KeyOf(PublishedPorts{})]
	want, isWanted := TableIn[PublishedPorts](d.want, NS{})
	if !exists || !isWanted {
		return
	}
	if have, isKnown := installed.(PublishedPorts); isKnown {
		if have.Equal(want) || !d.changesPolicyRules() && !handsOverPort(have, want) {
			return
		}
	}

	interim := InterimPorts{
		Owner: want.Owner, Uplinks: want.BackendPrefixes, Next: slices.Concat(want.Workloads.Ports, want.Services.Ports),
	}
	d.emit(SetTable{interim})
	if later := &d.tables.del[AfterRoutes]; !slices.Contains(*later, KeyOf(interim)) {
		*later = append(*later, KeyOf(interim))
	}
}

// changesPolicyRules reports whether an installed policy may get other rules. One that is removed stays
// until the end of the pass.
func (d *differ) changesPolicyRules() bool {
	return slices.ContainsFunc(d.tables.set[BeforeLinks], func(t Table) bool {
		next, isPolicy := t.(Policy)
		table, exists := d.have.Tables[KeyOf(t)]
		installed, isKnown := table.(Policy)
		return isPolicy && exists && (!isKnown || next.rules != installed.rules)
	})
}

// handsOverPort reports whether one of the host's ports passes to another service.
func handsOverPort(have, want PublishedPorts) bool {
	before, after := withoutCommonFunc(have.Services.Ports, want.Services.Ports, PortForward.Equal)
	next := newPortList(after)
	return slices.ContainsFunc(before, func(p PortForward) bool { return next.find(p).Allow.Service != p.Allow.Service })
}

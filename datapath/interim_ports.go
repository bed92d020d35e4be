package datapath

import (
	"net/netip"
	"slices"
)

// restrictPorts makes the host's service ports admit only the clients that they admit both now and
// afterwards, if a network's rules behind them are about to change.
//
// The host has the allowlists, and a network's namespace has the policy and the backends. No
// transaction spans both, so a wider policy would otherwise take effect behind a port that is about
// to be closed. That holds all the more if the desired ports are partial, as they are after a start
// or beside a new network, because they are then not written at all.
func (d *differ) restrictPorts() {
	have, isKnown := d.have.Tables[KeyOf(PublishedPorts{})].(PublishedPorts)
	want, _ := TableIn[PublishedPorts](d.want, NS{})
	if !isKnown || slices.EqualFunc(have.Services.Ports, want.Services.Ports, PortForward.Equal) {
		return
	}

	interim := have
	var changesService bool
	interim.Services.Ports, changesService = interimPorts(have.Services.Ports, want.Services.Ports)
	if (changesService || d.changesPolicyRules()) && !interim.Equal(have) {
		interim.Partial = false // at worst, a port without known backends closes until they are known
		d.emit(SetTable{interim})
	}
}

// changesPolicyRules reports whether an installed policy is removed or gets other rules.
func (d *differ) changesPolicyRules() bool {
	if slices.ContainsFunc(d.tables.del[BeforeLinks], func(key TableKey) bool { return key.Kind == Policy{}.Kind() }) {
		return true
	}
	return slices.ContainsFunc(d.tables.set[BeforeLinks], func(t Table) bool {
		next, isPolicy := t.(Policy)
		installed, isKnown := d.have.Tables[KeyOf(t)].(Policy)
		return isPolicy && isKnown && next.rules != installed.rules
	})
}

// allowNobody drops all packets of a port, but keeps its flows in case it stays in another form.
var allowNobody = AllowFrom{Service: "closing", From: []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 32)}}

// interimPorts returns the ports of have, restricted to the clients that want admits too. It reports
// whether a port passes to another service.
func interimPorts(have, want []PortForward) (interim []PortForward, changesService bool) {
	wanted := make(map[Frontend]PortForward, len(want))
	for _, p := range want {
		wanted[Frontend{p.At, p.Proto, p.Port}] = p
	}

	for _, p := range have {
		next, stays := wanted[Frontend{p.At, p.Proto, p.Port}]
		isHandedOver := stays && next.Allow.Service != p.Allow.Service
		changesService = changesService || isHandedOver

		switch {
		case !stays || next.last() < p.last():
			p.Allow = allowNobody
		case isHandedOver && len(next.Allow.From) > 0: // all ports of a service share one list
			p.Allow = allowNobody
		default:
			p.Allow = p.Allow.intersect(next.Allow)
		}
		interim = append(interim, p)
	}
	return interim, changesService
}

// intersect returns the allowlist without the sources that other denies.
func (a AllowFrom) intersect(other AllowFrom) AllowFrom {
	if len(other.From) == 0 || slices.Equal(a.From, other.From) {
		return a
	}
	if len(a.From) == 0 {
		return other
	}

	both := AllowFrom{Service: a.Service}
	for _, p := range a.From {
		for _, q := range other.From {
			if !p.Overlaps(q) {
				continue
			}
			if p.Bits() >= q.Bits() {
				both.From = append(both.From, p)
				break
			}
			both.From = append(both.From, q)
		}
	}
	if len(both.From) == 0 {
		return allowNobody
	}
	return both
}

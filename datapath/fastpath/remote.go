package fastpath

import (
	"maps"
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
)

// tunnel holds what the remote destinations of a network depend on, apart from their FDB entries.
type tunnel struct {
	template destination // its Link is 0 if the VXLAN device has no program
	// These are zero unless the network is on the second stage.
	uplink, underlay int32
	hops             map[netip.Addr]hostinfo.Hop
	// An encrypted network has these instead of underlay and hops.
	peers     map[netip.Addr]string
	wireGuard map[string]wireGuardLink
}

func (v view) tunnel(ns datapath.NS) (t tunnel) {
	a := v.attached[ns]
	if a == nil {
		return t
	}

	t.template = v.common(ns, a)
	t.template.Link = a.device
	if v.networks[ns].clamped { // a SYN must cross the bridge, so only GSO packets may bypass it
		t.template.MTU = 0
	}
	switch {
	case !v.onSecondStage(a):
	case a.of.isEncrypted():
		t.uplink, t.peers, t.wireGuard = a.uplink, v.peers, a.wireGuard
	default:
		t.uplink, t.underlay, t.hops = a.uplink, v.underlay.Index, v.underlay.hops
	}
	return t
}

func (t tunnel) equal(o tunnel) bool {
	sameHop := func(a, b hostinfo.Hop) bool { return a.Next == b.Next && a.MTU == b.MTU }
	return t.template == o.template && t.uplink == o.uplink && t.underlay == o.underlay &&
		maps.EqualFunc(t.hops, o.hops, sameHop) && maps.Equal(t.peers, o.peers) && maps.Equal(t.wireGuard, o.wireGuard)
}

// destination returns the map value for an FDB entry with a VTEP.
func (t tunnel) destination(f *datapath.FDBEntry) destination {
	d := t.template
	d.Station.MAC = f.MAC
	if hop := t.hops[f.VTEP]; hop.Next.IsValid() {
		d.Uplink = t.uplink
		d.Underlay = t.underlay
		d.VTEP = f.VTEP.As16()
		d.NextHop = hop.Next.As4()
		d.PathMTU = clamp(hop.MTU)
	}
	if device := t.wireGuard[t.peers[f.VTEP]]; device.index != 0 {
		d.Uplink = t.uplink
		d.Underlay = device.index
		d.VTEP = f.VTEP.As16()
		d.PathMTU = clamp(device.mtu)
	}
	return d
}

// remoteDestinations holds the map entries for the remote endpoints of one network, with their inputs.
type remoteDestinations struct {
	tunnel  tunnel
	fdb     datapath.Groups[datapath.FDBEntry]
	entries datapath.Groups[entry[station, destination]] // parallel to fdb
}

// over returns r for another tunnel, without any entries if that changes them.
func (r remoteDestinations) over(t tunnel) remoteDestinations {
	if r.tunnel.equal(t) {
		return r
	}
	return remoteDestinations{tunnel: t}
}

// next returns r for another FDB. It computes only the groups that have changed.
func (r remoteDestinations) next(fdb datapath.Groups[datapath.FDBEntry]) remoteDestinations {
	if datapath.SameRows(fdb, r.fdb) || r.tunnel.template.Link == 0 {
		return r
	}

	entries := make(datapath.Groups[entry[station, destination]], max(len(fdb), len(r.entries)))
	copy(entries, r.entries)
	for i := range fdb.Changed(r.fdb) {
		group := fdb.Group(i)
		entries[i] = make([]entry[station, destination], 0, len(group))
		for j := range group {
			if f := &group[j]; !f.IsFlood() {
				d := r.tunnel.destination(f)
				entries[i] = append(entries[i], entry[station, destination]{d.Station, d})
			}
		}
	}
	return remoteDestinations{tunnel: r.tunnel, fdb: fdb, entries: entries}
}

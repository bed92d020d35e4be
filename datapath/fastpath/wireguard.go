package fastpath

import (
	"cmp"
	"errors"
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// wireGuardDevice is a desired underlay interface of encrypted networks. Its namespace has only heddle's
// routes and rules, so unlike the host it needs no inspection.
type wireGuardDevice struct {
	name string
	mtu  int
}

// wireGuardLink is a WireGuard device whose program is attached, unless index is 0.
type wireGuardLink struct {
	index int32
	mtu   int
}

// wireGuardPeers returns the device through which each VTEP is routed, which a key rotation changes.
// It returns nil if no network can use the result.
func wireGuardPeers(c *datapath.Config, networks map[datapath.NS]*network) map[netip.Addr]string {
	var tunnels datapath.NS
	for _, n := range networks {
		if n.isEncrypted() && n.hasUplink() {
			tunnels = n.vxlan.Underlay
		}
	}
	if tunnels == (datapath.NS{}) {
		return nil
	}

	peers := map[netip.Addr]string{}
	for i := range c.Routes {
		if r := &c.Routes[i]; r.NS == tunnels && r.Prefix.IsSingleIP() {
			peers[r.Prefix.Addr()] = r.Link
		}
	}
	return peers
}

// wireGuard attaches the programs of an encrypted network's second stage. All such networks share those
// on the WireGuard devices.
func (t *attacher) wireGuard(a *attached, before attached, network *rtnl.Conn) {
	const loopback = 1
	if _, err := tcxIDs(network, loopback); errors.Is(err, errNoTCX) || !t.objects.mayUse(TCX) {
		return
	}
	tunnels, err := rtnl.Open(t.places.Path(a.of.vxlan.Underlay), 0)
	if err != nil {
		return // the reconciler reports the cause
	}
	defer tunnels.Close()

	p, err := t.objects.program(wireGuardProgram, 0)
	if err != nil {
		a.err = cmp.Or(a.err, err)
		return
	}
	defer p.Close()

	a.wireGuard = map[string]wireGuardLink{}
	for _, d := range a.of.wireGuard {
		index := t.link(a, tunnels, d.name, before.wireGuard[d.name].index, tcx, p)
		a.wireGuard[d.name] = wireGuardLink{index: index, mtu: d.mtu}
	}
	t.uplink(a, before, network, tunnels, tunnelUplinkProgram)
}

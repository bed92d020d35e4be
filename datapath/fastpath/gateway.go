package fastpath

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/cilium/ebpf"

	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// gateway attaches the programs for shortcuts to a network's link to the host, and prepares its
// conntrack table. A failure costs only the shortcuts.
func (t *attacher) gateway(a *attached, before attached, c *rtnl.Conn) {
	objects := t.objects
	if !objects.mayUse(Shortcuts) || errors.Is(netns.Visit(c.File, conntrack.CanTolerateGaps), conntrack.ErrIntolerant) {
		objects, a.gatewayErr = nil, conntrack.ErrIntolerant // the programs would cost every packet time, and gain nothing
	}

	entering, err := objects.program(gatewayProgram, a.of.vxlan.VNI)
	if err != nil {
		a.gatewayErr = err
		return
	}
	defer entering.Close()
	leaving, err := objects.program(rememberProgram, 0)
	if err != nil {
		a.gatewayErr = err
		return
	}
	defer leaving.Close()

	both := func(c *rtnl.Conn, link int32, p program) (bool, error) {
		first, egressErr := clsactEgress(c, link, leaving)
		second, ingressErr := clsact(c, link, p)
		return first || second, cmp.Or(egressErr, ingressErr)
	}
	var outcome attached
	index := t.link(&outcome, c, a.of.gateway.name, before.gateway, both, entering)
	if outcome.err != nil {
		a.gatewayErr = fmt.Errorf("failed to attach tc filters to %w: an older heddle created the interface, or the modules sch_ingress and cls_bpf are missing", outcome.err)
	}
	if index == 0 || objects == nil {
		return
	}

	if a.gatewayErr = objects.loadShortcuts(); a.gatewayErr != nil {
		return
	}
	if a.gatewayErr = netns.Visit(c.File, conntrack.TolerateGaps); a.gatewayErr == nil {
		a.gateway = index
	}
}

// keepsTolerating restores the conntrack settings of a network with shortcuts, and reports whether it could.
// Unlike a missing program, a wrong setting breaks connections, so this does not wait for a sweep.
func (t *attacher) keepsTolerating(a *attached) bool {
	return a.gateway == 0 || t.places.Visit(a.of.ns, conntrack.TolerateGaps) == nil
}

// loadShortcuts loads the program that the others call for shortcuts. The rest works without it.
func (o *objects) loadShortcuts() error {
	if o.hasShortcuts || o.shortcutsRejected != nil {
		return o.shortcutsRejected
	}

	p, err := o.program(shortcutProgram, 0)
	if _, isRejected := errors.AsType[*ebpf.VerifierError](err); isRejected { // a second attempt would be as slow
		o.shortcutsRejected = err
	}
	if err != nil {
		return err
	}
	defer p.Close()

	err = o.maps["shared"].Put(uint32(0), p.Program)
	o.hasShortcuts = err == nil
	return err
}

// gateways returns the map entries of the networks that are ready for shortcuts.
func (v view) gateways() (all []entry[uint32, int32]) {
	for ns, a := range v.attached {
		switch n := v.networks[ns]; {
		case n == nil || a.gateway == 0:
		case n.isAudited:
			all = append(all, entry[uint32, int32]{n.vxlan.VNI, 0})
		default:
			all = append(all, entry[uint32, int32]{n.vxlan.VNI, a.gateway})
		}
	}
	return all
}

// shortcutsOf returns why a network has no shortcuts, or nil.
func (v view) shortcutsOf(n *network, path Path) error {
	switch a := v.attached[n.ns]; {
	case path.Stage == Off && path.Reason != errNotYet:
		return path.Reason
	case !n.hasGateway():
		return errInternal
	case n.isAudited:
		return errAudited
	case path.Stage == Off:
		return errNotYet
	case a.gateway == 0:
		return cmp.Or(a.gatewayErr, errNotYet)
	}
	return nil
}

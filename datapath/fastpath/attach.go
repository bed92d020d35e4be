package fastpath

import (
	"cmp"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// attacher attaches programs to links during one pass. If objects is nil, it detaches them.
type attacher struct {
	places  netns.Resolver
	host    *rtnl.Conn
	objects *objects
	repairs int // programs that had been removed externally
}

// network attaches programs to a network's links that are up, including an uplink to the host if
// secondStage is set. Ports that already had their program are checked again only if verify is set.
func (t *attacher) network(n *network, before attached, secondStage, verify bool) *attached {
	a := &attached{of: n, ports: make(map[link]int32, len(n.ports))}
	c, err := rtnl.Open(t.places.Path(n.ns), 0)
	if err != nil {
		return a // the reconciler reports the cause
	}
	defer c.Close()

	var device, port program
	if device, a.err = t.objects.program(vxlanProgram, n.vxlan.VNI); a.err != nil {
		return a
	}
	defer device.Close()
	if port, a.err = t.objects.program(portProgram, n.vxlan.VNI); a.err != nil {
		return a
	}
	defer port.Close()

	bridged, remember, err := t.bridgePortHook(n)
	if err != nil {
		a.err = err
		return a
	}
	defer remember.Close()

	for _, p := range n.ports {
		a.ports[p] = before.ports[p]
		if verify || a.ports[p] == 0 {
			a.ports[p] = t.link(a, c, p.name, a.ports[p], bridged, port)
		}
	}
	a.device = t.link(a, c, n.device.name, before.device, bridged, device)
	if n.hasGateway() {
		t.gateway(a, before, c)
	}

	switch {
	case !n.hasUplink():
	case n.isEncrypted():
		t.wireGuard(a, before, c)
	case secondStage || t.objects == nil:
		t.uplink(a, before, c, t.host, uplinkProgram)
	}
	return a
}

// uplink attaches a program to both ends of a network's uplink.
func (t *attacher) uplink(a *attached, before attached, network, underlay *rtnl.Conn, name string) {
	p, err := t.objects.program(name, 0)
	if err != nil {
		a.err = cmp.Or(a.err, err)
		return
	}
	defer p.Close()

	nearHook := tcxAndClsact
	if a.of.uplink == a.of.gateway {
		nearHook = tcx // its backup is the gateway's filter
	}
	near := t.link(a, network, a.of.uplink.name, before.uplink, nearHook, p)
	far := t.link(a, underlay, a.of.uplink.peer.Name, before.farEnd, tcxAndClsact, p)
	if near != 0 && far != 0 {
		a.uplink, a.farEnd = near, far
	}
}

// link returns a link's index once it has its program, or 0. lastIndex is its previous one. A failure
// is recorded in a.
func (t *attacher) link(a *attached, c *rtnl.Conn, name string, lastIndex int32, h hook, p program) int32 {
	l, err := c.LinkByName(name)
	if err != nil || !l.Up || !l.Ours() {
		return 0
	}
	if err := t.attach(c, l.Index, lastIndex, h, p); err != nil {
		if !errors.Is(err, unix.ENODEV) {
			a.err = cmp.Or(a.err, fmt.Errorf("%s: %w", name, err))
		}
		return 0
	}
	return l.Index
}

func (t *attacher) attach(c *rtnl.Conn, link, lastIndex int32, h hook, p program) error {
	changed, err := h(c, link, p)
	if changed && err == nil && link == lastIndex {
		t.repairs++
	}
	return err
}

// underlay attaches to the host's underlay interface. It refuses if another program is attached
// there, because that program may need to see the VXLAN packets.
func (t *attacher) underlay(u underlay, lastIndex int32) error {
	if !t.objects.mayUse(TCX) {
		return errNoTCX
	}

	// This runs every few seconds, and opening the programs costs far more than listing them.
	if ids, _ := tcxIDs(t.host, u.Index); len(ids) == 1 && ids[0] == t.objects.underlayID {
		return nil
	}

	ours, others, err := tcxPrograms(t.host, u.Index)
	ours.Close()
	if len(others) > 0 {
		return fmt.Errorf("%s already has the eBPF program %q on ingress", u.Link, others[0])
	}
	if err != nil {
		return err
	}

	p, err := t.objects.program(underlayProgram, 0)
	if err != nil {
		return err
	}
	defer p.Close()
	t.objects.underlayID = p.id
	return t.attach(t.host, u.Index, lastIndex, tcx, p)
}

// detachUnderlays detaches from all host interfaces, except the given one and heddle's own.
func (t *attacher) detachUnderlays(except int32) error {
	links, err := t.host.Links()
	for _, l := range links {
		if l.Index != except && !l.Ours() {
			_, failed := tcx(t.host, l.Index, program{})
			err = errors.Join(err, rtnl.IgnoreNotFound(failed))
		}
	}
	return err
}

func openHost(places netns.Resolver) (*rtnl.Conn, error) {
	return rtnl.Open(places.Path(datapath.NS{}), 0)
}

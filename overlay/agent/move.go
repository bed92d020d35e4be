package agent

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
)

// moveHere takes a virtual machine over from the node that has it in a network, if any does: that
// one detaches it, and the managers lease its addresses to this one. The request is completed by
// what the machine had there.
func moveHere(
	ctx context.Context, a *Agent, id overlay.NetworkID, r *overlay.AttachRequest, t target,
) (from string, err error) {
	if !t.NS.IsVM() {
		return "", nil
	}
	if err := awaitRecords(ctx, a, id); err != nil {
		return "", err
	}
	var was *overlay.Record
	if e := a.do(ctx, func(st *state) {
		was, err = planMove(st, st.network(id), r, t)
	}); e != nil || err != nil || was == nil {
		return "", first(e, err)
	}
	from = a.Facts.Facts().NodeName(was.Owner)
	httpjson.Waiting(ctx, "node "+from+" to give up "+r.Name)
	g, err := a.Control.Move(ctx, id, r.Name, was.IPs)
	if err != nil {
		return "", overlay.Errorf(overlay.KindOf(err), "take %s (%s) over from node %s: %w", r.Name,
			placeFlags(*r), from, err)
	}
	return from, a.do(ctx, func(st *state) { st.updateNetwork(g) })
}

// awaitRecords waits while what others host in a network is being fetched.
func awaitRecords(ctx context.Context, a *Agent, id overlay.NetworkID) error {
	var fetched chan struct{}
	err := a.do(ctx, func(st *state) { fetched = st.network(id).done })
	if err != nil || fetched == nil {
		return err
	}
	return await(ctx, fetched, "the other participants")
}

// planMove finds the machine on another node, or nil. What would be refused here is refused before
// the machine loses its place there.
func planMove(st *state, n *network, r *overlay.AttachRequest, t target) (*overlay.Record, error) {
	was := remoteVM(st.common, n, r.Name)
	if was == nil {
		return nil, nil
	}
	old, err := st.check(n, *r, t)
	if err != nil || old != nil && old.state != overlay.EndpointLost {
		return nil, err
	}
	if !inherit(r, was) {
		return nil, overlay.Errorf(overlay.Exists, "%s is on node %s with %s; leave these flags out to move it here, or detach it there", r.Name, st.Facts.Facts().NodeName(was.Owner),
			placeFlags(*r))
	}
	if len(r.Publish) == 0 {
		return was, nil
	}
	ports := st.portsOf(n, *r, nil, t.bound)
	ports.Ports = n.def.Bound(ports.Ports)
	_, err = ports.Choose()
	return was, first(ports.Reachable(), err)
}

// remoteVM is what another node says of a virtual machine in a network, or nil.
func remoteVM(c *common, n *network, name string) *overlay.Record {
	for _, claim := range remoteClaims(c.Peers, n) {
		if r := &claim.Record; r.VM && r.Workload == name && r.Owner != c.Self {
			return r
		}
	}
	return nil
}

// macHolder is who else has a MAC of a network. A machine that moves is not in its own way.
func macHolder(c *common, n *network, r overlay.AttachRequest, mac overlay.MAC) string {
	if r.Tap.Name != "" {
		if was := remoteVM(c, n, r.Name); was != nil && was.MAC == mac {
			return ""
		}
	}
	return n.remoteHolderOfMAC(c, mac)
}

// inherit gives a request the MAC and addresses of a record, and its names and labels unless it has
// some. It says whether the request asked for no other MAC or address.
func inherit(r *overlay.AttachRequest, was *overlay.Record) (agrees bool) {
	agrees = (r.MAC.IsZero() || r.MAC == was.MAC) && !slices.ContainsFunc(named(*r),
		func(ip netip.Addr) bool { return !slices.Contains(was.IPs, ip) })
	r.MAC, r.Service = was.MAC, cmp.Or(r.Service, was.Service)
	for _, ip := range was.IPs {
		if ip.Is4() {
			r.IP = ip
		} else {
			r.IP6 = ip
		}
	}
	if len(r.Aliases) == 0 && len(was.Names) > 1 {
		r.Aliases = was.Names[1:]
	}
	if len(r.Labels) == 0 {
		r.Labels = was.Labels
	}
	return agrees
}

// placeFlags ask for the MAC and addresses of a request.
func placeFlags(r overlay.AttachRequest) string {
	flags := fmt.Sprint("--mac ", r.MAC)
	if r.IP.IsValid() {
		flags += fmt.Sprint(" --ip ", r.IP)
	}
	if r.IP6.IsValid() {
		flags += fmt.Sprint(" --ip6 ", r.IP6)
	}
	return flags
}

// explainMove adds to the error of an attach that the machine has left a node for it, if it has.
func explainMove(err error, r overlay.AttachRequest, from string) error {
	if err == nil || from == "" {
		return err
	}
	return overlay.Errorf(overlay.KindOf(err), "%w; %s has left node %s: attach it again with %s",
		err, r.Name, from, placeFlags(r))
}

// moveAway detaches the virtual machine that another node takes over. It returns when that is on
// the disk: the kernel takes tens of milliseconds more to delete its links.
func moveAway(ctx context.Context, a *Agent, r overlay.ReleaseRequest) error {
	for begun := false; !begun; {
		var changed chan struct{}
		err := a.do(ctx, func(st *state) {
			for _, e := range st.endpoints {
				if e.Network != r.Network || e.Workload != r.Move || !e.Namespace.IsVM() ||
					!slices.Equal(e.IPs, r.Addrs) {
					continue
				}
				if begun = e.changing == nil; begun {
					beginMoveAway(st, e)
				}
				changed = e.changing
			}
		})
		if err != nil || changed == nil {
			return err
		}
		if err := await(ctx, changed, "what is under way with "+r.Move); err != nil {
			return err
		}
	}
	return nil
}

func beginMoveAway(st *state, e *endpoint) {
	st.Log.Info("another node takes a virtual machine over", "workload", e.Workload)
	e.beginChange()
	st.later(func(a *Agent) {
		if err := a.deleteEndpoint(a.life, e); err != nil {
			a.Log.Error("detach a virtual machine that moves", "endpoint", e.ID, "err", err)
		}
	})
}

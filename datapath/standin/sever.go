package standin

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/sockdiag"
)

// severTime is how long at least the host translates a connection for the resets from its network's namespace.
const severTime = maxIdleRounds * promptInterval

// AbortClients aborts the sockets in a namespace whose translations have been removed. It does not wait, so that
// its caller can keep the rules that carry the resets to the backends. The host's own clients are left to Sever.
func (h Host) AbortClients(ns datapath.NS, entries []conntrack.Flow) error {
	sockets := sockdiag.New(h.Resolver)
	if ns == (datapath.NS{}) || sockets.CheckClose() != nil {
		return nil
	}

	severed := map[datapath.Ends]bool{}
	for _, e := range entries {
		severed[datapath.Ends{From: e.Source, To: e.Dest()}] = true
	}
	return ignoreGone(sockets.Abort(ns, sockdiag.WithoutFIN, func(s sockdiag.Socket) bool {
		return severed[datapath.Ends{From: s.Local, To: s.Peer}]
	}))
}

// Sever resets both ends of the connections whose translations have been removed from a namespace, and then
// deletes their entries. It does the latter even if ctx is done. The host's entries translate the resets
// from the networks' namespaces, so they stay until awaitNetworks has returned.
func (h Host) Sever(
	ctx context.Context, networks []datapath.Clients, ns datapath.NS, entries []conntrack.Flow, awaitNetworks func(),
) (err error) {
	for _, clients := range networks {
		err = errors.Join(err, h.scope(clients, nil).sever(ctx, ns, entries))
	}
	if ns == (datapath.NS{}) {
		earliest := time.After(severTime)
		awaitNetworks()
		select {
		case <-ctx.Done():
		case <-earliest:
		}
	}
	return errors.Join(err, h.withConntrack(ns, func(c *netlink.Conn) error {
		return conntrack.DeleteListed(c, ns, entries)
	}))
}

func (s scope) sever(ctx context.Context, ns datapath.NS, entries []conntrack.Flow) (err error) {
	entries = slices.DeleteFunc(slices.Clone(entries), func(e conntrack.Flow) bool { return s.MayReturn[e.Backend.Addr()] })

	r := reset{scope: s, pending: flows{}, ended: flows{}}
	for _, p := range s.Ports {
		for i := 0; i < len(entries) && p.NS == ns; i++ {
			s.addLeaving(r.pending, p, entries[i])
		}
	}
	if ns == s.NS {
		for _, e := range entries {
			s.addEntering(r.pending, e)
		}
		s.addBackends(r.pending, entries)
	}
	if len(r.pending) == 0 {
		return nil
	}

	if r.toBackends, err = s.openWire(ctx, datapath.NS{}, nil); err == nil {
		defer r.toBackends.close()
	}
	return errors.Join(err, r.exchange(ctx))
}

// addBackends adds the servers' ends that are on this node. An abort would send a reset to the client. If its
// ingress node dropped that for lack of a route, conntrack there would still take the client for reset.
func (s scope) addBackends(all flows, entries []conntrack.Flow) {
	ports := map[netip.Addr]datapath.ClientPort{}
	for _, p := range s.Ports {
		for _, ip := range p.IPs {
			ports[ip] = p
		}
	}
	for _, e := range entries {
		if p, isLocal := ports[e.Backend.Addr()]; isLocal {
			all[tuple{link: p.Link, proto: "tcp", client: e.Backend, server: e.ReplyDest}] = flow{mac: p.MAC, ns: s.NS}
		}
	}
}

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

// severTime is how long the host translates a connection for the resets from its network's namespace.
const severTime = maxIdleRounds * promptInterval

// AbortClients aborts the sockets in a namespace whose translations have been removed. It does not wait, so that
// its caller can keep the rules that carry the resets to the backends. The host's own clients are left to Sever.
func (h Host) AbortClients(ns datapath.NS, entries []conntrack.Flow) error {
	if ns == (datapath.NS{}) {
		return nil
	}
	sockets := map[datapath.Ends]bool{}
	for _, e := range entries {
		sockets[datapath.Ends{From: e.Source, To: e.Dest()}] = true
	}
	return h.abort(ns, sockets)
}

// Sever resets both ends of the connections whose translations have been removed from a namespace, and then
// deletes their entries. It does the latter even if ctx is done.
func (h Host) Sever(ctx context.Context, networks []datapath.Clients, ns datapath.NS, entries []conntrack.Flow) (err error) {
	for _, clients := range networks {
		err = errors.Join(err, h.scope(clients, nil).sever(ctx, ns, entries))
	}
	if ns == (datapath.NS{}) {
		select {
		case <-ctx.Done():
		case <-time.After(severTime):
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
		err = s.abortBackends(entries)
	}
	if len(r.pending) == 0 {
		return err
	}

	toBackends, openErr := s.openWire(ctx, datapath.NS{}, nil)
	if openErr == nil {
		r.toBackends = toBackends
		defer toBackends.close()
	}
	return errors.Join(err, openErr, r.exchange(ctx))
}

// abortBackends aborts the server's ends that are on this node, whether or not their clients answer.
func (s scope) abortBackends(entries []conntrack.Flow) (err error) {
	byAddr := map[netip.Addr]map[datapath.Ends]bool{}
	for _, e := range entries {
		if byAddr[e.Backend.Addr()] == nil {
			byAddr[e.Backend.Addr()] = map[datapath.Ends]bool{}
		}
		byAddr[e.Backend.Addr()][datapath.Ends{From: e.Backend, To: e.ReplyDest}] = true
	}

	for _, p := range s.Ports {
		for _, ip := range p.IPs {
			if sockets := byAddr[ip]; sockets != nil && !p.Opaque {
				err = errors.Join(err, s.abort(p.NS, sockets))
			}
		}
	}
	return err
}

// abort aborts the sockets from a local to a remote end, if the kernel can.
func (h Host) abort(ns datapath.NS, all map[datapath.Ends]bool) error {
	sockets := sockdiag.New(h.Resolver)
	if sockets.CheckClose() != nil {
		return nil
	}
	return ignoreGone(sockets.Abort(ns, sockdiag.WithoutFIN, func(s sockdiag.Socket) bool {
		return all[datapath.Ends{From: s.Local, To: s.Peer}]
	}))
}

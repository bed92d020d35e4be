//go:build linux

package resolver

import (
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

const (
	// redirectCheck is the base of wake.ResyncDelay between checks of a redirect: a workload may
	// flush its ruleset.
	redirectCheck = 10 * time.Second
	// An old socket on port 53 is closed once it has been idle for drainIdle, or after drainLimit.
	drainIdle  = 200 * time.Millisecond
	drainLimit = 2 * time.Second
)

// redirect is the state of the DNAT rule that sends a workload's queries to a listener in its own
// namespace. It keeps port 53 free there for the workload.
type redirect struct {
	ns   datapath.NS
	from netip.AddrPort
	due  time.Time // when the rule must be written or verified

	// old are the sockets on port 53 that an earlier release left in the FDStore, by name.
	old map[string]*socket
}

// maintainRedirect installs or verifies a listener's rule, and retires the sockets that the rule
// replaces. The caller holds mu.
func (r *Resolver) maintainRedirect(id overlay.NetworkID, l *listener) error {
	rd := l.redirect
	if rd.old == nil {
		rd.old = r.takeOldSockets(id, rd.from.Addr())
	}
	if !time.Now().Before(rd.due) {
		rule := nft.ResolverRedirect{From: rd.from}
		for _, s := range l.sockets {
			if s.packets != nil {
				rule.UDP = s.packets.LocalAddr().(*net.UDPAddr).AddrPort().Port()
			} else {
				rule.TCP = s.streams.Addr().(*net.TCPAddr).AddrPort().Port()
			}
		}
		if err := r.cfg.Kernel.RedirectResolver(rd.ns, rule); err != nil {
			return ignoreGone(err)
		}
		rd.due = time.Now().Add(wake.ResyncDelay(redirectCheck, len(r.listeners)))
	}
	if !l.serving {
		return nil
	}
	var errs error
	for name, s := range rd.old {
		errs = errors.Join(errs, r.cfg.Store.remove(name))
		r.drain(id, l, s)
	}
	clear(rd.old)
	return errs
}

func (r *Resolver) takeOldSockets(id overlay.NetworkID, at netip.Addr) map[string]*socket {
	old := map[string]*socket{}
	for _, proto := range []string{"udp", "tcp"} {
		name := socketName(id, proto, at)
		if f := r.cfg.Store.take(name); f != nil {
			if s, err := newSocket(f, proto); err == nil {
				old[name] = s
			}
		}
	}
	return old
}

// drain answers the queries that arrived at an old socket during an upgrade, then closes it.
func (r *Resolver) drain(id overlay.NetworkID, l *listener, s *socket) {
	server := l.server.Clone()
	r.served.Go(func() {
		if s.packets != nil {
			server.ServePackets(id, drainingConn{s.packets, time.Now().Add(drainLimit)})
		} else {
			_ = s.streams.SetDeadline(time.Now().Add(drainIdle))
			server.ServeStreams(id, s.streams)
		}
		server.Close() // waits for forwarded queries
		s.close()
	})
}

// drainingConn is a socket whose reads time out once it is idle, or at end.
type drainingConn struct {
	*net.UDPConn
	end time.Time
}

func (c drainingConn) ReadFromUDPAddrPort(b []byte) (int, netip.AddrPort, error) {
	_ = c.SetReadDeadline(time.Now().Add(min(drainIdle, time.Until(c.end))))
	return c.UDPConn.ReadFromUDPAddrPort(b)
}

// removeRedirect returns DNS to Docker's resolver, if the workload outlives its last heddle
// network. The caller holds mu.
func (r *Resolver) removeRedirect(l *listener) (errs error) {
	for name, s := range l.redirect.old {
		s.close()
		errs = errors.Join(errs, r.cfg.Store.remove(name))
	}
	for _, other := range r.listeners {
		if other.redirect != nil && other.inode == l.inode {
			other.redirect.due = time.Time{} // a namespace has only one such rule
		}
	}
	ns := datapath.NS{Path: l.redirect.ns.Path, Inode: l.inode}
	return errors.Join(errs, ignoreGone(r.cfg.Kernel.RemoveResolverRedirect(ns, l.redirect.from)))
}

// ignoreGone returns nil for an error that means that the namespace no longer exists.
func ignoreGone(err error) error {
	if f := datapath.FaultOf(err); f == datapath.NoNamespace || f == datapath.Replaced {
		return nil
	}
	return err
}

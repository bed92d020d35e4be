//go:build linux

package resolver

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns"
)

// listener holds the DNS sockets of a network, or those inside one workload's namespace.
type listener struct {
	server  *dns.Server
	path    string // of the namespace
	inode   uint64
	since   time.Time
	sockets map[string]*socket // by name in the FDStore
	serving bool

	// redirect is set if the sockets are in a workload's namespace, where they use ephemeral ports.
	redirect *redirect

	// temporary sockets are closed with the daemon, because they would keep alive a namespace that
	// heddle did not create.
	temporary bool
}

// socket is a UDP socket or a TCP listener.
type socket struct {
	packets *net.UDPConn
	streams *net.TCPListener
	serving bool
}

// listen opens any missing sockets on the given addresses, if the namespace exists. It starts
// serving once the other nodes' records have arrived, or after holdTime. The caller holds mu.
func (r *Resolver) listen(
	id overlay.NetworkID, in datapath.NS, at []netip.Addr, partial bool,
	create func(datapath.NS) *listener,
) error {
	ns, err := netns.Open(in.Path, in.Inode)
	if f := datapath.FaultOf(err); f == datapath.NoNamespace || f == datapath.Replaced {
		if l := r.listeners[id]; l != nil { // the sockets would keep a removed namespace alive
			delete(r.listeners, id)
			return r.remove(l)
		}
		return nil // the namespace does not exist yet
	}
	if err != nil {
		return err
	}
	defer ns.Close()
	inode, err := netns.InodeOf(ns)
	if err != nil {
		return err
	}
	l := r.listeners[id]
	if l != nil && l.inode != inode { // the namespace was recreated
		err = r.remove(l)
		l = nil
	}
	if l == nil {
		l = create(in)
		l.inode, l.since, l.sockets = inode, time.Now(), map[string]*socket{}
		r.listeners[id] = l
	}
	l.path = in.Path
	for _, a := range at {
		for _, proto := range []string{"udp", "tcp"} {
			err = errors.Join(err, r.open(l, id, ns, proto, a))
		}
	}
	if l.redirect != nil {
		l.server.SetTable(r.table.Load()) // before the first waiting query is read
	}
	if l.serving = l.serving || !partial || time.Since(l.since) >= holdTime; l.serving {
		for _, s := range l.sockets {
			r.serve(l.server, id, s)
		}
	}
	if err == nil && l.redirect != nil {
		err = r.maintainRedirect(id, l)
	}
	return err
}

// forNetwork returns a listener for a network's gateway addresses.
func (r *Resolver) forNetwork(datapath.NS) *listener { return &listener{server: r.server} }

// open adds a socket to l if it is missing, reusing one from the FDStore if possible. The caller
// holds mu.
func (r *Resolver) open(
	l *listener, id overlay.NetworkID, ns *os.File, proto string, at netip.Addr,
) error {
	name, port := socketName(id, proto, at), uint16(dnsPort)
	if l.redirect != nil {
		// After a downgrade, an earlier release must not mistake it for a socket on port 53.
		name, port = name+"-redirected", 0
	}
	if l.sockets[name] != nil {
		return nil
	}
	f := r.cfg.Store.take(name)
	if f != nil {
		if inode, err := netns.OfSocket(f); err != nil || inode != l.inode {
			f.Close()
			f = nil
			if err := r.cfg.Store.remove(name); err != nil {
				return err
			}
		}
	}
	if f == nil {
		var err error
		if f, err = netns.Listen(ns, proto, netip.AddrPortFrom(at, port)); err != nil {
			return err
		}
		if !l.temporary {
			if err := r.cfg.Store.put(name, f); err != nil {
				r.cfg.Log.Warn("failed to store DNS socket; queries will be lost during a restart", "err", err)
			}
		}
	}
	s, err := newSocket(f, proto)
	if err == nil {
		l.sockets[name] = s
	}
	return err
}

// socketName returns the name of a socket on port 53 in the FDStore.
func socketName(id overlay.NetworkID, proto string, at netip.Addr) string {
	return fmt.Sprintf("dns-%s-%s-%x", id, proto, at.As16())
}

// newSocket converts a file to a socket, and closes the file.
func newSocket(f *os.File, proto string) (*socket, error) {
	defer f.Close()
	s := &socket{}
	if proto == "udp" {
		c, err := net.FilePacketConn(f)
		if err != nil {
			return nil, err
		}
		s.packets = c.(*net.UDPConn)
	} else {
		streams, err := net.FileListener(f)
		if err != nil {
			return nil, err
		}
		s.streams = streams.(*net.TCPListener)
	}
	return s, nil
}

// serve starts serving a socket, unless it is being served already. The caller holds mu.
func (r *Resolver) serve(server *dns.Server, id overlay.NetworkID, s *socket) {
	if s.serving {
		return
	}
	s.serving = true
	r.served.Go(func() {
		if s.packets != nil {
			server.ServePackets(id, s.packets)
		} else {
			server.ServeStreams(id, s.streams)
		}
	})
}

// remove closes a listener's sockets and deletes them from the FDStore. The caller holds mu.
func (r *Resolver) remove(l *listener) (err error) {
	if l.redirect != nil {
		err = r.removeRedirect(l)
	}
	for name, s := range l.sockets {
		s.close()
		err = errors.Join(err, r.cfg.Store.remove(name))
	}
	if l.server != r.server {
		r.served.Go(l.server.Close)
	}
	return err
}

func (s *socket) close() {
	if s.packets != nil {
		s.packets.Close()
	} else {
		s.streams.Close()
	}
}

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
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns"
)

// listener holds the DNS sockets of a network, or those inside one workload's namespace.
type listener struct {
	server  *dns.Server
	nsPath  string
	nsInode uint64
	created time.Time
	sockets map[string]*socket // by name in the FDStore
	serving bool

	// redirect is set if the sockets are in a workload's namespace, where they use ephemeral ports.
	redirect *redirect
	addrs    *liveAddrs   // set in a container whose engine has a resolver
	docker   *dockerPorts // may be set in a Docker container

	standby    *[]nft.StandbyResolver // in a network's namespace; nil until they are first written
	standbyErr error                  // from writing them

	// temporary sockets are closed with the daemon, because they would keep alive a namespace that
	// heddle did not create.
	temporary bool
}

// socket is a UDP socket or a TCP listener.
type socket struct {
	udp     *net.UDPConn
	tcp     *net.TCPListener
	serving bool
}

// listenerSpec describes a listener that should exist.
type listenerSpec struct {
	id        overlay.NetworkID // for a listener in a workload's namespace, derived from that namespace
	ns        datapath.NS
	addrs     []netip.Addr
	intercept []netip.Addr // as redirect.others
	fetching  bool         // records of other nodes may be about to arrive
	create    func(datapath.NS) *listener
}

// listen opens any missing sockets of a listener, if its namespace exists. It starts serving once
// the other nodes' records have arrived, or after holdTime. The caller holds mu.
func (r *Resolver) listen(spec listenerSpec) error {
	l := r.listeners[spec.id]
	nsFile, err := netns.Open(spec.ns.Path, spec.ns.Inode)
	if isNamespaceGone(err) {
		if l == nil {
			return nil // the namespace does not exist yet
		}
		delete(r.listeners, spec.id)
		return r.closeListener(l) // the sockets would keep a removed namespace alive
	}
	if err != nil {
		return err
	}
	defer nsFile.Close()
	inode, err := netns.InodeOf(nsFile)
	if err != nil {
		return err
	}

	var errs error
	if l != nil && l.nsInode != inode { // the namespace was recreated
		errs = r.closeListener(l)
		l = nil
	}
	if l == nil {
		l = spec.create(spec.ns)
		if l.redirect != nil {
			l.server.WithLatestTable(r.Table)
		}
		l.nsInode = inode
		l.created = time.Now()
		l.sockets = map[string]*socket{}
		r.listeners[spec.id] = l
	}
	l.nsPath = spec.ns.Path

	for _, addr := range spec.addrs {
		for _, proto := range []string{"udp", "tcp"} {
			errs = errors.Join(errs, r.openSocket(l, spec.id, nsFile, proto, addr))
		}
	}

	if l.redirect != nil {
		l.redirect.setOthers(spec.intercept)
		l.server.SetTable(r.table.Load()) // before the first waiting query is read
	}
	l.serving = l.serving || !spec.fetching || time.Since(l.created) >= holdTime
	if l.serving {
		for _, s := range l.sockets {
			r.serve(l.server, spec.id, s)
		}
	}

	if errs != nil || l.redirect == nil {
		return errs
	}
	return r.maintainRedirect(l)
}

// newNetworkListener returns a listener for a network's gateway addresses.
func (r *Resolver) newNetworkListener(datapath.NS) *listener { return &listener{server: r.server} }

// openSocket adds a socket to l if it is missing, reusing one from the FDStore if possible. The
// caller holds mu.
func (r *Resolver) openSocket(
	l *listener, id overlay.NetworkID, nsFile *os.File, proto string, addr netip.Addr,
) error {
	name := socketName(id, proto, addr)
	port := uint16(dnsPort)
	if l.redirect != nil {
		// The name is shared with the previous and the next daemon, so it must not change.
		name += "-redirected"
		port = 0
	}
	if l.sockets[name] != nil {
		return nil
	}

	f, err := r.takeStoredSocket(name, l.nsInode)
	if err != nil {
		return err
	}
	if f == nil {
		f, err = netns.Listen(nsFile, proto, netip.AddrPortFrom(addr, port))
		if err != nil {
			return err
		}
		if !l.temporary {
			if err := r.cfg.Store.put(name, f); err != nil {
				r.cfg.Log.Warn("failed to store DNS socket; queries will be lost during a restart", "err", err)
			}
		}
	}

	s, err := newSocket(f, proto)
	if err != nil {
		return err
	}
	l.sockets[name] = s
	l.docker.exclude(proto, s.localAddr().Port())
	return nil
}

// takeStoredSocket returns a socket that the previous daemon stored, or nil. A socket that is not in
// the given namespace is deleted instead.
func (r *Resolver) takeStoredSocket(name string, nsInode uint64) (*os.File, error) {
	f := r.cfg.Store.take(name)
	if f == nil {
		return nil, nil
	}

	if inode, err := netns.OfSocket(f); err != nil || inode != nsInode {
		f.Close()
		return nil, r.cfg.Store.remove(name)
	}
	return f, nil
}

// socketName returns the name of a socket on port 53 in the FDStore.
func socketName(id overlay.NetworkID, proto string, addr netip.Addr) string {
	return fmt.Sprintf("dns-%s-%s-%x", id, proto, addr.As16())
}

// newSocket converts a file to a socket, and closes the file.
func newSocket(f *os.File, proto string) (*socket, error) {
	defer f.Close()

	if proto == "udp" {
		c, err := net.FilePacketConn(f)
		if err != nil {
			return nil, err
		}
		return &socket{udp: c.(*net.UDPConn)}, nil
	}

	l, err := net.FileListener(f)
	if err != nil {
		return nil, err
	}
	return &socket{tcp: l.(*net.TCPListener)}, nil
}

// serve starts serving a socket, unless it is being served already. The caller holds mu.
func (r *Resolver) serve(server *dns.Server, id overlay.NetworkID, s *socket) {
	if s.serving {
		return
	}

	s.serving = true
	r.running.Go(func() {
		if s.udp != nil {
			server.ServePackets(id, s.udp)
		} else {
			server.ServeStreams(id, s.tcp)
		}
	})
}

// closeListener closes a listener's sockets and deletes them from the FDStore. The caller holds mu.
func (r *Resolver) closeListener(l *listener) (err error) {
	if l.redirect != nil {
		err = r.removeRedirect(l)
	}
	for name, s := range l.sockets {
		s.close()
		err = errors.Join(err, r.cfg.Store.remove(name))
	}
	l.addrs.close()
	if l.server != r.server {
		r.running.Go(l.server.Close)
	}
	return err
}

// interrupt makes the goroutine that serves the socket return, and leaves the socket open.
func (s *socket) interrupt() {
	past := time.Unix(1, 0)
	if s.udp != nil {
		_ = s.udp.SetReadDeadline(past)
	} else {
		_ = s.tcp.SetDeadline(past)
	}
}

func (s *socket) close() {
	if s.udp != nil {
		s.udp.Close()
	} else {
		s.tcp.Close()
	}
}

// Package standin acts for workloads that no longer answer, so that the other ends of their connections stop
// waiting. It calls those ends clients, whichever has opened the connection.
//
// It works on the links through which clients enter a network's namespace: the bridge ports and the
// uplink. Every frame passes there before the fast path and the policy, and a client needs nothing but
// a standard TCP stack, so it may be a virtual machine or outside the cluster (decision 105).
package standin

import (
	"errors"
	"maps"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/sockdiag"
)

// Host acts in the namespaces of one host. It is safe for concurrent use.
type Host struct{ Resolver netns.Resolver }

// tuple identifies a connection by what its frames show on the client's link.
type tuple struct {
	link           string
	proto          string
	client, server netip.AddrPort
}

// flow is a connection to a failed backend.
type flow struct {
	backend int          // its index
	mac     datapath.MAC // of the client
	ns      datapath.NS  // where its socket or conntrack entry is
	entry   conntrack.Flow
}

type flows map[tuple]flow

// servers returns the addresses to which the clients send.
func (all flows) servers() (addrs []netip.Addr) {
	for t := range all {
		addrs = append(addrs, t.server.Addr())
	}
	return addrs
}

// scope is the connections between a network's clients and some failed backends.
type scope struct {
	Host
	datapath.Clients
	backends []datapath.FailedBackend
	byAddr   map[netip.Addr]int
}

func (h Host) scope(clients datapath.Clients, backends []datapath.FailedBackend) scope {
	s := scope{Host: h, Clients: clients, backends: backends, byAddr: map[netip.Addr]int{}}
	for i, b := range backends {
		for _, ip := range b.IPs {
			s.byAddr[ip] = i
		}
	}
	return s
}

// backendAt returns the index of the backend at an address, unless the port is spared.
func (s scope) backendAt(at netip.AddrPort) (index int, ok bool) {
	index, ok = s.byAddr[at.Addr()]
	return index, ok && !slices.Contains(s.backends[index].Spared, at.Port())
}

// trackedFlows returns the unfinished connections that have a conntrack entry. After an error, it
// still returns those of the other namespaces.
func (s scope) trackedFlows() (flows, error) {
	all := flows{}
	err := s.eachEntry(s.NS, func(e conntrack.Flow) { s.addEntering(all, e) })
	for _, p := range s.Ports {
		if !p.NS.IsVM() {
			err = errors.Join(err, s.eachEntry(p.NS, func(e conntrack.Flow) { s.addLeaving(all, p, e) }))
		}
	}
	return all, err
}

// addEntering adds the flow of an entry of the network's namespace, if its client is on this node's side.
func (s scope) addEntering(all flows, e conntrack.Flow) {
	if link, mac := s.entrance(e); link != "" {
		t := tuple{link: link, proto: e.Frontend.Proto, client: e.Source, server: e.Dest()}
		all[t] = flow{backend: s.byAddr[e.Backend.Addr()], mac: mac, ns: s.NS, entry: e}
	}
}

// addLeaving adds the flow of an entry of a workload's namespace, if it uses the workload's port.
func (s scope) addLeaving(all flows, p datapath.ClientPort, e conntrack.Flow) {
	if slices.Contains(p.IPs, e.ReplyDest.Addr()) {
		t := tuple{link: p.Link, proto: e.Frontend.Proto, client: e.ReplyDest, server: e.Backend}
		all[t] = flow{backend: s.byAddr[e.Backend.Addr()], mac: p.MAC, ns: p.NS, entry: e}
	}
}

// entrance returns the link through which a flow has entered the network's namespace, and the MAC at
// its other end.
func (s scope) entrance(e conntrack.Flow) (link string, mac datapath.MAC) {
	if slices.ContainsFunc(s.Uplink.Pools, func(p netip.Prefix) bool { return p.Contains(e.Frontend.Addr) }) {
		return s.Uplink.Link, s.Uplink.HostMAC
	}
	for _, p := range s.Ports {
		if slices.Contains(p.IPs, e.Source.Addr()) {
			return p.Link, p.MAC
		}
	}
	return "", mac
}

func (s scope) eachEntry(ns datapath.NS, fn func(conntrack.Flow)) error {
	return s.withConntrack(ns, func(c *netlink.Conn) error {
		entries, err := conntrack.List(c, ns, func(e conntrack.Flow) bool {
			_, failed := s.backendAt(e.Backend)
			return failed && e.Phase != conntrack.Finished
		})
		for _, e := range entries {
			fn(e)
		}
		return err
	})
}

// socketsByNS holds the TCP connections in each client's namespace.
type socketsByNS map[datapath.NS]map[sockdiag.Socket]bool

// listSockets returns the clients' connections. After an error, it still returns those of the other namespaces.
func (s scope) listSockets(states sockdiag.States) (all socketsByNS, err error) {
	all = socketsByNS{}
	for _, p := range s.Ports {
		if p.NS.IsVM() {
			continue
		}
		established, listErr := sockdiag.New(s.Resolver).InStates(p.NS, states)
		all[p.NS], err = established, errors.Join(err, ignoreGone(listErr))
	}
	return all, err
}

// addSockets adds the connections that workloads have made or accepted without a translation.
func (s scope) addSockets(all flows, listed socketsByNS) (err error) {
	for _, p := range s.Ports {
		if p.Opaque {
			continue
		}
		found := flows{}
		for socket := range listed[p.NS] {
			if backend, ok := s.backendAt(socket.Peer); ok && slices.Contains(p.IPs, socket.Local.Addr()) {
				t := tuple{link: p.Link, proto: "tcp", client: socket.Local, server: socket.Peer}
				found[t] = flow{backend: backend, mac: p.MAC, ns: p.NS}
			}
		}
		if len(found) > 0 {
			err = errors.Join(err, s.dropRedirected(found, p))
			maps.Copy(all, found)
		}
	}
	return err
}

// dropRedirected omits the sockets that only name a failed backend, because conntrack leads them to another.
func (s scope) dropRedirected(found flows, p datapath.ClientPort) error {
	return s.withConntrack(p.NS, func(c *netlink.Conn) error {
		redirected, err := conntrack.List(c, p.NS, func(e conntrack.Flow) bool {
			_, namesFailed := s.backendAt(e.Dest())
			return namesFailed && e.IsDNAT() && e.Phase == conntrack.Connected
		})
		for _, e := range redirected {
			delete(found, tuple{link: p.Link, proto: e.Frontend.Proto, client: e.Source, server: e.Dest()})
		}
		return err
	})
}

// forget deletes the conntrack entries that tie flows to their backends.
func (h Host) forget(all flows) (err error) {
	byNS := map[datapath.NS][]conntrack.Flow{}
	for _, f := range all {
		if f.entry.IsDNAT() {
			byNS[f.ns] = append(byNS[f.ns], f.entry)
		}
	}
	for ns, entries := range byNS {
		err = errors.Join(err, h.withConntrack(ns, func(c *netlink.Conn) error {
			return conntrack.DeleteListed(c, ns, entries)
		}))
	}
	return err
}

func (h Host) withConntrack(ns datapath.NS, fn func(*netlink.Conn) error) error {
	var c *netlink.Conn
	err := h.Resolver.Do(ns, func() (err error) {
		c, err = netlink.Dial(unix.NETLINK_NETFILTER)
		return err
	})
	if err != nil {
		return ignoreGone(err)
	}
	defer c.Close()
	return fn(c)
}

// ignoreGone drops the error for a namespace that has disappeared with its connections.
func ignoreGone(err error) error {
	if f := datapath.FaultOf(err); f == datapath.NoNamespace || f == datapath.Replaced {
		return nil
	}
	return err
}

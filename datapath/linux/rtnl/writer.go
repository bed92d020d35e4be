package rtnl

import (
	"fmt"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/heddle-net/heddle/datapath"
)

// Writer applies operations to rtnetlink and WireGuard objects. It is not safe for concurrent use.
type Writer struct {
	// UserspaceWireGuard selects wireguard-go even if the kernel has WireGuard.
	UserspaceWireGuard bool

	connTo  func(datapath.NS) (*Conn, error)
	command []string // runs a userspace WireGuard device
}

// NewWriter returns a Writer that gets its connections from connTo, which remains their owner.
// command runs a userspace WireGuard device if the kernel lacks support.
func NewWriter(connTo func(datapath.NS) (*Conn, error), command []string) *Writer {
	return &Writer{connTo: connTo, command: command}
}

// Apply applies one operation.
func (w *Writer) Apply(op datapath.Op) error {
	switch op := op.(type) {
	case datapath.SetRoute:
		return w.applyRoute((*netlink.Handle).RouteReplace, op.Route)
	case datapath.DelRoute:
		return IgnoreNotFound(w.applyRoute(delRoute, op.Route))
	case datapath.SetRule:
		return w.applyRule((*netlink.Handle).RuleAdd, op.Rule)
	case datapath.DelRule:
		return IgnoreNotFound(w.applyRule((*netlink.Handle).RuleDel, op.Rule))
	case datapath.DelLink:
		return w.delLink(op.Link)
	case datapath.SetAddress:
		return w.setAddress(op.Address)
	case datapath.DelAddress:
		return w.delAddress(op.Address)
	case datapath.SetNeighbor, datapath.SetFDB:
		return w.applyEntry(op)
	case datapath.DelNeighbor, datapath.DelFDB:
		return IgnoreNotFound(w.applyEntry(op))
	case datapath.Announce:
		return w.announce(op.Neighbor)
	case datapath.SetWGPeer:
		return w.setWGPeer(op.WGPeer)
	case datapath.DelWGPeer:
		return w.delWGPeer(op.WGPeer)
	}
	return fmt.Errorf("unknown operation %T", op)
}

// linkIn returns the connection to a namespace and the index of a link in it.
func (w *Writer) linkIn(ns datapath.NS, name string) (*Conn, int32, error) {
	h, err := w.connTo(ns)
	if err != nil {
		return nil, 0, err
	}
	i, err := h.indexOf(name)
	return h, i, err
}

// poll calls fn until it reports true or fails, for at most readyTimeout.
func poll(what string, fn func() (bool, error)) error {
	deadline := time.Now().Add(readyTimeout)
	for {
		ok, err := fn()
		if ok || err != nil {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("timed out waiting for %s after %v", what, readyTimeout)
		}
		time.Sleep(100 * time.Microsecond)
	}
}

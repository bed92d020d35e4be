package rtnl

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// Writer makes, changes and deletes what rtnetlink and WireGuard have, in the namespaces that in
// opens. It is for one goroutine.
type Writer struct {
	// UserspaceWireGuard selects wireguard-go even if the kernel has WireGuard.
	UserspaceWireGuard bool

	in       func(datapath.NS) (*Conn, error)
	command  []string // carries packets of WireGuard devices where the kernel can't
	children []int    // processes of such devices that this one has started
}

// NewWriter makes one for the namespaces that in opens, and keeps. The command carries packets of a
// WireGuard device where the kernel can't.
func NewWriter(in func(datapath.NS) (*Conn, error), command []string) *Writer {
	return &Writer{in: in, command: command}
}

func (w *Writer) Apply(op datapath.Op) error {
	switch op := op.(type) {
	case datapath.SetRoute:
		return w.route(unix.RTM_NEWROUTE, op.Route)
	case datapath.DelRoute:
		return Gone(w.route(unix.RTM_DELROUTE, op.Route))
	case datapath.SetRule:
		return w.rule(unix.RTM_NEWRULE, op.Rule)
	case datapath.DelRule:
		return Gone(w.rule(unix.RTM_DELRULE, op.Rule))
	case datapath.DelLink:
		return w.delLink(op.Link)
	case datapath.SetAddress:
		return w.setAddress(op.Address)
	case datapath.DelAddress:
		return w.delAddress(op.Address)
	case datapath.SetNeighbor, datapath.SetFDB:
		return w.setEntry(op)
	case datapath.DelNeighbor:
		return Gone(w.setEntry(op))
	case datapath.Announce:
		return w.announce(op.Neighbor)
	case datapath.SetWGPeer:
		return w.setWGPeer(op.WGPeer)
	case datapath.DelWGPeer:
		return w.delWGPeer(op.WGPeer)
	case datapath.DelFDB:
		return w.delFDB(op.FDBEntry)
	}
	return fmt.Errorf("unknown operation %T", op)
}

// linkIn is an open handle of the namespace and the link's index there.
func (w *Writer) linkIn(ns datapath.NS, name string) (*Conn, int32, error) {
	h, err := w.in(ns)
	if err != nil {
		return nil, 0, err
	}
	i, err := h.indexOf(name)
	return h, i, err
}

// poll asks until the answer is yes.
func poll(what string, fn func() (bool, error)) error {
	for end := time.Now().Add(readyDeadline); ; time.Sleep(100 * time.Microsecond) {
		ok, err := fn()
		if ok || err != nil {
			return err
		}
		if time.Now().After(end) {
			return fmt.Errorf("no %s after %v", what, readyDeadline)
		}
	}
}

package kernel

import (
	"errors"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/nft"
)

// applyFilter performs an operation on the VTEP allowlist of an underlay.
func (k *Kernel) applyFilter(op datapath.Op) error {
	ns, err := k.namespaceFile(op.At().NS)
	if err != nil {
		return err
	}
	switch op := op.(type) {
	case datapath.SetFilter:
		k.recordUnderlay(op.NS)
		return k.Tables.SetFilter(ns, op.Filter)
	case datapath.AddAllow:
		return k.Tables.Allow(ns, op.Filter, true)
	case datapath.DelAllow:
		return k.Tables.Allow(ns, op.Filter, false)
	}
	return k.Tables.DelFilter(ns)
}

func (k *Kernel) setPublishedPorts(op datapath.SetPublishedPorts) error {
	c, err := k.openNftConn(op.NS)
	if err == nil {
		err = c.SetPublishedPorts(op)
	}
	if err != nil {
		return err
	}
	return c.DeleteStaleFlows(op.PublishedPorts)
}

func (k *Kernel) setSourceGuard(l datapath.SourceGuard) error {
	n, err := k.openNamespace(l.NS)
	if err != nil {
		return err
	}
	if l, err = completeGuard(n, l); err != nil {
		return err
	}
	c, err := k.nftConn(n)
	if err != nil {
		return err
	}
	err = c.SetSourceGuard(l)
	if errors.Is(err, nft.ErrNoEgressHook) { // this kernel cannot have the guard
		k.noEgressHook = true
		return nil
	}
	return err
}

// completeGuard fills in the index of a source guard's shaper, or the MAC of a link that inherits its
// parent's.
func completeGuard(n *namespace, l datapath.SourceGuard) (datapath.SourceGuard, error) {
	if l.Shaper != "" {
		link, err := n.LinkByName(l.Shaper)
		l.ShaperIndex = link.Index
		return l, err
	}
	if l.MAC != (datapath.MAC{}) {
		return l, nil
	}
	link, err := n.LinkByName(l.Link)
	l.MAC = link.MAC
	return l, err
}

func (k *Kernel) delSourceGuard(l datapath.SourceGuard) error {
	c, err := k.openNftConn(l.NS)
	if err != nil {
		return err
	}
	return c.DelSourceGuard(l.Link)
}

// Denied returns the result of nft.Tables.Denied for all underlays. It is safe for concurrent use.
func (k *Kernel) Denied() (received, sent uint64, err error) {
	if all := k.underlays.Load(); all != nil {
		return k.Tables.Denied(*all...)
	}
	return k.Tables.Denied()
}

// recordUnderlay records a namespace with a VTEP allowlist, for Denied.
func (k *Kernel) recordUnderlay(ns datapath.NS) {
	var all []datapath.NS
	if known := k.underlays.Load(); known != nil {
		all = *known
	}
	if ns != (datapath.NS{}) && !slices.Contains(all, ns) {
		all = append(slices.Clone(all), ns)
		k.underlays.Store(&all)
	}
}

package kernel

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/nft"
)

// setTable writes a table. A few need more than their rules, such as the deletion of conntrack entries.
func (k *Kernel) setTable(t datapath.Table) error {
	n, err := k.openNamespace(t.At().NS)
	if err != nil {
		return err
	}
	conn, err := k.nftConn(n)
	if err != nil {
		return err
	}

	switch t := t.(type) {
	case datapath.Policy:
		return k.setPolicy(conn, t)
	case datapath.PublishedPorts:
		return conn.SetPublishedPorts(t, k.connectedUDP())
	case datapath.EgressIPs:
		return conn.SetEgressIPs(t, n.prefixes)
	case datapath.Allowlist:
		k.recordUnderlay(t.NS)
	}
	_, err = conn.SetTable(t)
	return err
}

func (k *Kernel) delTable(key datapath.TableKey) error {
	// The flows of egress IPs must end too, which writing an empty table does.
	if empty := (datapath.EgressIPs{NS: key.NS}); key.Kind == empty.Kind() {
		return k.setTable(empty)
	}

	conn, err := k.openNftConn(key.NS)
	if err != nil {
		return err
	}
	return conn.DelTable(key)
}

// prefixes returns the namespace's own addresses.
func (n *namespace) prefixes() (all []netip.Prefix, err error) {
	addrs, err := n.Addresses()
	for _, a := range addrs {
		all = append(all, a.Prefix)
	}
	return all, err
}

func (k *Kernel) setSourceGuard(guard datapath.SourceGuard) error {
	n, err := k.openNamespace(guard.NS)
	if err != nil {
		return err
	}
	if guard, err = completeGuard(n, guard); err != nil {
		return err
	}

	conn, err := k.nftConn(n)
	if err != nil {
		return err
	}
	err = conn.SetSourceGuard(guard)
	if errors.Is(err, nft.ErrNoEgressHook) { // the workload runs without it; see hostinfo.NoEgressHook
		k.noEgressHook = true
		return nil
	}
	return err
}

// completeGuard fills in the index of a source guard's shaper, or the MAC of a link that inherits its
// parent's.
func completeGuard(n *namespace, guard datapath.SourceGuard) (datapath.SourceGuard, error) {
	if guard.Shaper != "" {
		link, err := n.LinkByName(guard.Shaper)
		guard.ShaperIndex = link.Index
		return guard, err
	}

	if guard.MAC != (datapath.MAC{}) {
		return guard, nil
	}
	link, err := n.LinkByName(guard.Link)
	guard.MAC = link.MAC
	return guard, err
}

func (k *Kernel) delSourceGuard(guard datapath.SourceGuard) error {
	conn, err := k.openNftConn(guard.NS)
	if err != nil {
		return err
	}
	return conn.DelSourceGuard(guard.Link)
}

// Denied returns the result of nft.Tables.Denied for all underlays. It is safe for concurrent use.
func (k *Kernel) Denied() (received, sent uint64, err error) {
	if underlays := k.underlays.Load(); underlays != nil {
		return k.Tables.Denied(*underlays...)
	}
	return k.Tables.Denied()
}

// recordUnderlay records a namespace with a VTEP allowlist, for Denied.
func (k *Kernel) recordUnderlay(ns datapath.NS) {
	var underlays []datapath.NS
	if stored := k.underlays.Load(); stored != nil {
		underlays = *stored
	}
	if ns != hostNS && !slices.Contains(underlays, ns) {
		underlays = append(slices.Clone(underlays), ns)
		k.underlays.Store(&underlays)
	}
}

package kernel

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// namespaceSysctls apply to every namespace that heddle creates. Bridged frames bypass iptables,
// IPv6 is enabled, and router advertisements are ignored.
var namespaceSysctls = []sysctl.Setting{
	"net/bridge/bridge-nf-call-iptables=0",
	"net/bridge/bridge-nf-call-ip6tables=0",
	"net/bridge/bridge-nf-call-arptables=0",
	"net/ipv4/conf/all/promote_secondaries=1",
	"net/ipv6/conf/all/disable_ipv6=0",
	"net/ipv6/conf/default/disable_ipv6=0",
	"net/ipv6/conf/default/accept_ra=0",
}

// Replies to a client of another node leave by the bridge on which they arrived. Each one draws on
// that client's ICMPv6 allowance for a redirect, which would starve the errors that it needs. The
// global ICMP limit still applies.
const noICMPv6Limit sysctl.Setting = "net/ipv6/icmp/ratelimit=0"

var keepHalfClosed = sysctl.Setting(fmt.Sprint("net/netfilter/nf_conntrack_tcp_timeout_close_wait=", nft.HalfClosedSeconds))

// desiredSysctls returns the sysctls of a namespace. It forwards if it has an uplink or guests, or
// serves devices. It sends no ICMP redirects, because workloads must keep using their gateway.
func desiredSysctls(n datapath.Namespace) []sysctl.Setting {
	all, forward := slices.Clip(namespaceSysctls), "0"
	if !n.IsWorkload() {
		all = append(all, noICMPv6Limit)
	}

	if n.Forwards {
		// Use loose mode regardless of the host: clients of other nodes arrive on the bridge, not
		// on the uplink.
		all, forward = append(all, "net/ipv4/conf/all/rp_filter=2"), "1"
	}
	if n.Device != "" {
		// A device's packets arrive on links without addresses, and from an address that its proxy has
		// too. WireGuard and the source guard check their source.
		all, forward = append(all, "net/ipv4/conf/all/rp_filter=0", "net/ipv4/conf/default/rp_filter=0",
			"net/ipv4/conf/all/accept_local=1"), "1"
	}
	if forward == "1" {
		all = append(all, keepHalfClosed)
	}

	return append(all, sysctl.Setting("net/ipv4/ip_forward="+forward),
		sysctl.Setting("net/ipv4/conf/all/send_redirects=0"),
		sysctl.Setting("net/ipv6/conf/all/forwarding="+forward))
}

func (k *Kernel) setNamespace(n datapath.Namespace) error {
	prepare := func() error { return prepareNamespace(n) }
	repair := prepare
	if n.IsWorkload() {
		repair = func() error { return rtnl.MarkLoopback(n.Owner) }
	}

	err := k.spare.Make(k.resolver.Named, n.Name, prepare)
	created := err == nil
	if err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}

	h, err := rtnl.Open(k.resolver.Named.Path(n.Name), 0)
	if err != nil {
		return err
	}
	if !created {
		lo, err := h.LinkByName("lo")
		if err == nil && !lo.Ours() {
			err = datapath.Errorf(datapath.Foreign,
				"namespace %s already exists and was not created by heddle; remove it with `ip netns del %s`, or choose another name", n.Name, n.Name)
		}
		if err == nil {
			err = netns.Do(h.File, repair)
		}
		if err != nil {
			h.Close()
			return err
		}
	}

	if err := k.adopt(n.Name, h); err != nil {
		return err
	}
	h.Workload = n.IsWorkload()
	if !h.Workload {
		k.settings.watch(n.NS(), watchedSettings{h.File, desiredSysctls(n)})
	}
	return nil
}

// adopt keeps one of heddle's namespaces open and subscribes to its notifications. It closes h on
// failure.
func (k *Kernel) adopt(name string, h *rtnl.Conn) error {
	if err := k.watchNames(); err != nil {
		h.Close()
		return err
	}

	ns := datapath.Namespace{Name: name}.NS()
	n := &namespace{Conn: h}
	var err error
	if n.watcher, err = k.watchIn(ns, h); err != nil {
		n.close()
		return err
	}

	if old := k.own[name]; old != nil {
		k.settings.forget(ns)
		old.close()
	}
	delete(k.foreign, name)
	k.own[name] = n
	k.notify(ns, 0, false)
	return nil
}

// prepareNamespace configures the calling thread's namespace and then marks it as heddle's, using
// the alias of its loopback interface.
func prepareNamespace(n datapath.Namespace) error {
	if err := sysctl.Write(desiredSysctls(n)); err != nil {
		return err
	}
	if n.Device == datapath.DeviceProxy {
		if err := rtnl.DeferLocalRules(); err != nil {
			return err
		}
	}
	return rtnl.MarkLoopback(n.Owner)
}

// delNamespace removes one of heddle's namespaces. It first deletes the VXLAN, WireGuard, macvlan
// and ipvlan devices: the kernel destroys a namespace asynchronously, and until then they would
// hold their VNIs, ports and parents.
func (k *Kernel) delNamespace(name string) error {
	h := k.own[name]
	if h == nil {
		return nil
	}
	defer k.closeUnnamed(name)
	if inode, err := netns.Inode(k.resolver.Named.Path(name)); err != nil || inode != h.Inode {
		return nil // the name was removed, or now refers to another namespace
	}

	if err := k.delTunnels(h.Conn); err != nil {
		return err
	}
	return k.resolver.Named.Remove(name)
}

// delTunnels deletes a namespace's VXLAN, WireGuard, macvlan and ipvlan devices. If it has
// WireGuard devices, the VXLAN devices of other namespaces that use it as their underlay are
// deleted too. A userspace WireGuard process would otherwise keep the namespace alive.
func (k *Kernel) delTunnels(h *rtnl.Conn) error {
	links, err := h.Links()
	if err != nil {
		return err
	}

	isUnderlay := false
	for _, l := range links {
		switch datapath.Kind(l.Kind) {
		case datapath.VXLAN, datapath.Macvlan, datapath.IPvlan:
			err = h.DelLink(l)
		case datapath.WireGuard:
			isUnderlay = true
			err = k.links.DelWireGuard(h, l.Name)
		}
		if err != nil {
			return err
		}
	}

	if !isUnderlay {
		return nil
	}
	for _, other := range k.own {
		if err := delVXLANsOver(h, other.Conn); err != nil {
			return err
		}
	}
	return nil
}

func delVXLANsOver(underlay, h *rtnl.Conn) error {
	links, err := h.Links()
	if err != nil {
		return err
	}

	for _, l := range links {
		if l.Kind != string(datapath.VXLAN) {
			continue
		}
		isOver, err := h.HasPeerIn(l, underlay.File)
		if isOver {
			err = h.DelLink(l)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// findNamespaces opens the namespaces that carry heddle's mark and closes those that are
// gone or replaced.
func (k *Kernel) findNamespaces() error {
	names, err := k.resolver.Named.List()
	if err != nil {
		return err
	}

	exists := map[string]bool{}
	for _, name := range names {
		inode, err := netns.Inode(k.resolver.Named.Path(name))
		if err != nil {
			continue // removed since it was listed
		}
		if h := k.own[name]; h != nil && h.Inode == inode {
			exists[name] = true
			continue
		}
		if k.foreign[name] == inode {
			continue
		}

		h, err := rtnl.Open(k.resolver.Named.Path(name), inode)
		if err != nil {
			continue
		}
		if lo, err := h.LinkByName("lo"); err != nil || !lo.Ours() {
			k.foreign[name] = inode
			h.Close()
			continue
		}

		k.closeUnnamed(name)
		if err := k.adopt(name, h); err != nil {
			return err
		}
		exists[name] = true
	}

	for name, h := range k.own {
		// Restore a deleted name. A new namespace would leave the processes in the old one without
		// a network.
		if !exists[name] && k.resolver.Named.Name(name, h.File) != nil {
			k.closeUnnamed(name)
		}
	}
	return nil
}

// closeUnnamed closes a namespace that has lost its name. It deletes the tunnel devices, which would
// hold their VNIs and ports for as long as the namespace exists.
func (k *Kernel) closeUnnamed(name string) {
	if h := k.own[name]; h != nil {
		_ = k.delTunnels(h.Conn) // best effort: the namespace cannot be found again
		k.settings.forget(datapath.Namespace{Name: name}.NS())
		h.close()
		delete(k.own, name)
	}
	if len(k.own) == 0 {
		k.spare.Drop()
	}
}

// readNamespace returns the observed state of an open namespace. If its settings are wrong,
// the result has no owner, so that the reconciler prepares it again.
func (k *Kernel) readNamespace(
	h *rtnl.Conn, name string, lo rtnl.Link, want datapath.Namespace,
) (datapath.Namespace, error) {
	n := datapath.Namespace{Name: name, Owner: lo.Owner(), Forwards: want.Forwards, Device: want.Device}
	h.Workload = n.IsWorkload()
	if !lo.Up {
		n.Owner = ""
	}
	if h.Workload {
		return n, nil
	}

	list := desiredSysctls(n)
	allSet := false
	err := netns.Visit(h.File, func() error {
		allSet = !slices.ContainsFunc(list, func(s sysctl.Setting) bool { return !s.IsSetOrAbsent() })
		return nil
	})
	if allSet {
		k.settings.watch(n.NS(), watchedSettings{h.File, list})
	} else {
		n.Owner = ""
	}
	return n, err
}

package kernel

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
	"github.com/heddle-net/heddle/internal/shortage"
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

// keepHalfClosed sets how long conntrack remembers a TCP connection that only one side has closed.
var keepHalfClosed = sysctl.Setting(
	fmt.Sprint("net/netfilter/nf_conntrack_tcp_timeout_close_wait=", conntrack.HalfClosedSeconds))

// noRedirects disables ICMP redirects, because workloads must keep using their gateway.
const noRedirects sysctl.Setting = "net/ipv4/conf/all/send_redirects=0"

// desiredSysctls returns the sysctls of a namespace, in the order in which they are written. It
// forwards if it has an uplink or guests, or serves devices.
func desiredSysctls(want datapath.Namespace) []sysctl.Setting {
	settings := slices.Clip(namespaceSysctls)
	if !want.IsWorkload() {
		settings = append(settings, noICMPv6Limit)
	}

	if want.Forwards {
		// Use loose mode regardless of the host: clients of other nodes arrive on the bridge, not
		// on the uplink.
		settings = append(settings, "net/ipv4/conf/all/rp_filter=2")
	}
	servesDevices := want.Device != ""
	if servesDevices {
		// A device's packets arrive on links without addresses, and from an address that its proxy has
		// too. WireGuard and the source guard check their source.
		settings = append(settings,
			"net/ipv4/conf/all/rp_filter=0",
			"net/ipv4/conf/default/rp_filter=0",
			"net/ipv4/conf/all/accept_local=1")
	}

	if want.Forwards || servesDevices {
		settings = append(settings, keepHalfClosed)
		return append(settings, "net/ipv4/ip_forward=1", noRedirects, "net/ipv6/conf/all/forwarding=1")
	}
	return append(settings, "net/ipv4/ip_forward=0", noRedirects, "net/ipv6/conf/all/forwarding=0")
}

// setNamespace creates one of heddle's namespaces, or repairs it if it exists, and keeps it open.
func (k *Kernel) setNamespace(want datapath.Namespace) error {
	var timeouts []sysctl.Setting // a tracked.Keeper follows later changes
	if want.Forwards {
		timeouts = k.Tracked().InheritedTimeouts()
	}

	err := k.spare.Make(k.resolver.Named, want.Name, func() error {
		return errors.Join(sysctl.Write(timeouts), prepareNamespace(want))
	})
	existed := errors.Is(err, os.ErrExist)
	if err != nil && !existed {
		return err
	}

	conn, err := rtnl.Open(k.resolver.Named.Path(want.Name), 0)
	if err != nil {
		return err
	}
	if existed {
		if err := repairNamespace(conn, want); err != nil {
			conn.Close()
			return err
		}
	}

	if err := k.adopt(want.Name, conn); err != nil {
		return err
	}
	conn.Workload = want.IsWorkload()
	if !conn.Workload {
		k.settings.watch(want.NS(), watchedSettings{file: conn.File, settings: desiredSysctls(want)})
	}
	return nil
}

// repairNamespace prepares an existing namespace again, provided that heddle created it. It leaves
// the sysctls of a workload alone.
func repairNamespace(conn *rtnl.Conn, want datapath.Namespace) error {
	lo, err := conn.LinkByName("lo")
	if err != nil {
		return err
	}
	if !lo.Ours() {
		return datapath.Errorf(datapath.Foreign,
			"namespace %s already exists and was not created by heddle; remove it with `ip netns del %s`, or choose another name",
			want.Name, want.Name)
	}

	return netns.Do(conn.File, func() error {
		if want.IsWorkload() {
			return rtnl.MarkLoopback(want.Owner)
		}
		return prepareNamespace(want)
	})
}

// adopt keeps one of heddle's namespaces open and subscribes to its notifications. It closes conn on
// failure.
func (k *Kernel) adopt(name string, conn *rtnl.Conn) error {
	// Without inotify, the periodic resync finds a deleted name.
	if err := k.watchNames(); err != nil && !shortage.Is(err) {
		conn.Close()
		return err
	}
	ns := datapath.Namespace{Name: name}.NS()
	w, err := k.watchIn(ns, conn)
	if err != nil {
		conn.Close()
		return err
	}

	if old := k.own[name]; old != nil {
		k.settings.forget(ns)
		old.close()
	}
	delete(k.foreign, name)
	n := &namespace{Conn: conn, watcher: w}
	n.closeCounters = k.packetCounters.add(ns, n)
	k.own[name] = n
	k.notify(ns, 0, false)
	return nil
}

// prepareNamespace configures the calling thread's namespace and then marks it as heddle's, using
// the alias of its loopback interface.
func prepareNamespace(want datapath.Namespace) error {
	if err := sysctl.Write(desiredSysctls(want)); err != nil {
		return err
	}
	if want.Device == datapath.DeviceProxy {
		if err := rtnl.DeferLocalRules(); err != nil {
			return err
		}
	}
	return rtnl.MarkLoopback(want.Owner)
}

// delNamespace removes one of heddle's namespaces. It first deletes the VXLAN, WireGuard, macvlan
// and ipvlan devices: the kernel destroys a namespace asynchronously, and until then they would
// hold their VNIs, ports and parents.
func (k *Kernel) delNamespace(name string) error {
	n := k.own[name]
	if n == nil {
		return nil
	}
	defer k.closeUnnamed(name)

	if inode, err := netns.Inode(k.resolver.Named.Path(name)); err != nil || inode != n.Inode {
		return nil // the name was removed, or now refers to another namespace
	}

	if err := k.delTunnels(n.Conn); err != nil {
		return err
	}
	return k.resolver.Named.Remove(name)
}

// delTunnels deletes a namespace's VXLAN, WireGuard, macvlan and ipvlan devices. If it has
// WireGuard devices, the VXLAN devices of other namespaces that use it as their underlay are
// deleted too. A userspace WireGuard process would otherwise keep the namespace alive.
func (k *Kernel) delTunnels(conn *rtnl.Conn) error {
	links, err := conn.Links()
	if err != nil {
		return err
	}

	isUnderlay := false
	for _, l := range links {
		switch datapath.Kind(l.Kind) {
		case datapath.VXLAN, datapath.Macvlan, datapath.IPvlan:
			err = conn.DelLink(l)
		case datapath.WireGuard:
			isUnderlay = true
			err = k.links.DelWireGuard(conn, l.Name)
		}
		if err != nil {
			return err
		}
	}

	if !isUnderlay {
		return nil
	}
	for _, other := range k.own {
		if err := delVXLANsOver(conn, other.Conn); err != nil {
			return err
		}
	}
	return nil
}

// delVXLANsOver deletes the VXLAN devices in conn's namespace that have the given underlay.
func delVXLANsOver(underlay, conn *rtnl.Conn) error {
	links, err := conn.Links()
	if err != nil {
		return err
	}

	for _, l := range links {
		if l.Kind != string(datapath.VXLAN) {
			continue
		}
		isOver, err := conn.HasPeerIn(l, underlay.File)
		if isOver {
			err = conn.DelLink(l)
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

	hasName := map[string]bool{}
	for _, name := range names {
		isOurs, err := k.adoptIfOurs(name)
		if err != nil {
			return err
		}
		hasName[name] = isOurs
	}

	for name, n := range k.own {
		if hasName[name] {
			continue
		}
		// Restore a deleted name. A new namespace would leave the processes in the old one without
		// a network.
		if err := k.resolver.Named.Name(name, n.File); err != nil && !shortage.Is(err) {
			k.closeUnnamed(name)
		}
	}
	return nil
}

// adoptIfOurs reports whether the namespace that now has a name is heddle's, and if so keeps it open.
func (k *Kernel) adoptIfOurs(name string) (isOurs bool, err error) {
	path := k.resolver.Named.Path(name)
	inode, err := netns.Inode(path)
	if shortage.Is(err) {
		return false, err
	}
	if err != nil {
		return false, nil // removed since it was listed
	}
	if n := k.own[name]; n != nil && n.Inode == inode {
		return true, nil
	}
	if k.foreign[name] == inode {
		return false, nil
	}

	conn, err := rtnl.Open(path, inode)
	if shortage.Is(err) {
		return false, err
	}
	if err != nil {
		return false, nil // the next read tries again
	}
	if lo, err := conn.LinkByName("lo"); err != nil || !lo.Ours() {
		conn.Close()
		if shortage.Is(err) {
			return false, err
		}
		k.foreign[name] = inode
		return false, nil
	}

	k.closeUnnamed(name) // the namespace that had this name before, if any
	return true, k.adopt(name, conn)
}

// closeUnnamed closes a namespace that has lost its name. It deletes the tunnel devices, which would
// hold their VNIs and ports for as long as the namespace exists.
func (k *Kernel) closeUnnamed(name string) {
	if n := k.own[name]; n != nil {
		_ = k.delTunnels(n.Conn) // best effort: the namespace cannot be found again
		k.settings.forget(datapath.Namespace{Name: name}.NS())
		n.close()
		delete(k.own, name)
	}
	if len(k.own) == 0 {
		k.spare.Drop()
	}
}

// readNamespace returns the observed state of an open namespace. If its settings are wrong,
// the result has no owner, so that the reconciler prepares it again.
func (k *Kernel) readNamespace(
	conn *rtnl.Conn, name string, lo rtnl.Link, want datapath.Namespace,
) (datapath.Namespace, error) {
	observed := datapath.Namespace{
		Name:     name,
		Owner:    lo.Owner(),
		Forwards: want.Forwards,
		Device:   want.Device,
	}
	conn.Workload = observed.IsWorkload()
	if !lo.Up {
		observed.Owner = ""
	}
	if conn.Workload {
		return observed, nil
	}

	sysctls := watchedSettings{file: conn.File, settings: desiredSysctls(observed)}
	allSet, err := sysctls.allSet()
	if allSet {
		k.settings.watch(observed.NS(), sysctls)
	} else {
		observed.Owner = ""
	}
	return observed, err
}

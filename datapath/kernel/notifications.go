package kernel

import (
	"net/netip"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// decode returns the events in a notification that concern heddle's objects or the namespaces that
// it owns.
func (w *watcher) decode(m syscall.NetlinkMessage) []datapath.Event {
	msgType := m.Header.Type
	if subsystem := msgType >> 8; subsystem == unix.NFNL_SUBSYS_NFTABLES {
		return w.decodeTable(m)
	}

	switch msgType {
	case unix.RTM_NEWLINK, unix.RTM_DELLINK:
		return w.decodeLink(m.Data, msgType == unix.RTM_DELLINK)
	case unix.RTM_NEWADDR, unix.RTM_DELADDR:
		return w.decodeAddr(m.Data, msgType == unix.RTM_DELADDR)
	case unix.RTM_NEWNEIGH, unix.RTM_DELNEIGH:
		if len(m.Data) >= unix.SizeofNdMsg && isBridgeFamily(m.Data) {
			return w.decodeFDB(m.Data, msgType == unix.RTM_DELNEIGH)
		}
		return w.decodeNeighbor(m.Data, msgType == unix.RTM_DELNEIGH)
	case unix.RTM_NEWQDISC, unix.RTM_DELQDISC:
		return w.decodeQdisc(m.Data, msgType == unix.RTM_DELQDISC)
	case unix.RTM_NEWRULE, unix.RTM_DELRULE:
		return w.decodeRule(m.Data, msgType == unix.RTM_DELRULE)
	case unix.RTM_NEWROUTE, unix.RTM_DELROUTE:
		return w.decodeRoute(m)
	case unix.RTM_NEWNETCONF:
		// Every new link causes one, but only the host has watched settings for single links.
		if w.ns == hostNS || !isLinkNetconf(m.Data) {
			w.settings.recheck(w.ns)
		}
	}
	return nil
}

// isBridgeFamily reports whether an rtnetlink message, whose first byte is its family, is AF_BRIDGE.
func isBridgeFamily(data []byte) bool { return data[0] == unix.AF_BRIDGE }

func (w *watcher) decodeRule(data []byte, gone bool) []datapath.Event {
	if w.ns == hostNS && rtnl.SelectsBySource4(data) { // the egress rules depend on it
		return []datapath.Event{datapath.SysctlEvent{NS: w.ns}}
	}

	key, ours := rtnl.ParseRule(w.ns, data)
	if !ours || w.ns == hostNS {
		return nil
	}
	return []datapath.Event{datapath.RuleEvent{RuleKey: key, Gone: gone}}
}

func (w *watcher) decodeRoute(m syscall.NetlinkMessage) []datapath.Event {
	route, ok := rtnl.ParseRoute(m.Data)
	link := w.links[route.Link].Name
	gone := m.Header.Type == unix.RTM_DELROUTE
	if row, ours := route.Row(w.ns, link); ok && ours {
		return []datapath.Event{datapath.RouteEvent{Route: row, Gone: gone}}
	}

	// An address counts as missing without its connected route; see readAddresses.
	if gone && route.Connected() && route.Source.IsValid() && link != "" {
		prefix := netip.PrefixFrom(route.Source, route.Prefix.Bits())
		addr := datapath.Address{NS: w.ns, Link: link, Prefix: prefix}
		return []datapath.Event{datapath.AddressEvent{Address: addr, Gone: true}}
	}

	removal, isRemoval := decodeRemoval(m)
	if !isRemoval || (gone && link == "") {
		return nil
	}
	removal.NS = w.ns
	return []datapath.Event{removal}
}

// isLinkNetconf reports whether a netconf notification is about one link, rather than "all" or
// "default", which have negative indexes.
func isLinkNetconf(data []byte) bool {
	const headerSize = 4 // the aligned size of struct netconfmsg
	const netconfaIfindex = 1
	if len(data) <= headerSize {
		return false
	}
	index := int32(netlink.U32(netlink.Attribute(data[headerSize:], netconfaIfindex)))
	return index > 0
}

func (w *watcher) decodeLink(data []byte, gone bool) []datapath.Event {
	link := rtnl.ParseLink(data)
	if len(data) < unix.SizeofIfInfomsg || link.Name == "" {
		return nil
	}
	if isBridgeFamily(data) {
		return w.decodePort(link.Name, data, gone)
	}
	if w.ignoresLink(link) {
		return nil
	}

	var events []datapath.Event
	old := w.links[link.Index]
	if isRenamed := old.Name != "" && old.Name != link.Name; isRenamed {
		events = append(events, linkEvent(w.ns, old, true))
	}

	if gone {
		delete(w.links, link.Index)
	} else {
		w.links[link.Index] = link
	}
	if link.Kind == string(datapath.WireGuard) {
		w.startPollingWireGuard()
	}
	return append(events, linkEvent(w.ns, link, gone))
}

// ignoresLink reports whether a link is of no interest: the host's loopback interface, a fallback
// device, or a physical link in one of heddle's namespaces.
func (w *watcher) ignoresLink(link rtnl.Link) bool {
	if fallbackDevices[link.Name] {
		return true
	}
	if w.ns == hostNS {
		return link.Name == "lo"
	}
	return link.Kind == "" && link.Name != "lo"
}

// decodePort reports the attributes of a bridge port.
func (w *watcher) decodePort(name string, data []byte, gone bool) []datapath.Event {
	flags, learning, ok := rtnl.ParsePort(data)
	if !ok || gone {
		return nil
	}
	key := datapath.LinkKey{NS: w.ns, Name: name}
	return []datapath.Event{datapath.PortEvent{Link: key, Port: flags, Altered: learning}}
}

func linkEvent(ns datapath.NS, link rtnl.Link, gone bool) datapath.Event {
	state := datapath.LinkState{Link: observedLink(ns, link), Up: link.Up}
	if link.Kind == string(datapath.Veth) {
		state.Up = link.Up && link.Running() // its peer must be up too
	}
	return datapath.LinkEvent{Link: state, Index: link.Index, Gone: gone}
}

func (w *watcher) decodeAddr(data []byte, gone bool) []datapath.Event {
	parsed, ok := rtnl.ParseAddr(data)
	link := w.links[parsed.Index]
	if !ok || link.Name == "" {
		return nil
	}
	addr := datapath.Address{NS: w.ns, Link: link.Name, Prefix: parsed.Prefix}
	events := []datapath.Event{datapath.AddressEvent{Address: addr, Gone: gone}}

	const scopeOffset = 3 // in struct ifaddrmsg
	isHostLink := w.ns == hostNS && link.Name != "lo" && !link.Ours()
	if !isHostLink || data[scopeOffset] != unix.RT_SCOPE_UNIVERSE {
		return events
	}

	// Replies to workloads may start or stop arriving on this link, so its forwarding setting has
	// to be checked.
	isUnwatched := w.settings.lacks(w.ns, forwarding(link.Name))
	mayStart := !gone && isUnwatched
	mayStop := gone && !isUnwatched
	if mayStart || mayStop {
		events = append(events, datapath.SysctlEvent{NS: w.ns})
	}
	return events
}

func (w *watcher) decodeNeighbor(data []byte, gone bool) []datapath.Event {
	neighbor, index, permanent, ok := rtnl.ParseNeighbor(data)
	if !ok || w.links[index].Name == "" {
		return nil
	}
	neighbor.NS = w.ns
	neighbor.Link = w.links[index].Name
	return []datapath.Event{datapath.NeighborEvent{Neighbor: neighbor, Gone: gone || !permanent}}
}

// decodeFDB reports the static entries of bridges and the entries of VXLAN devices.
func (w *watcher) decodeFDB(data []byte, gone bool) []datapath.Event {
	row, ok := rtnl.ParseFDB(data)
	link := w.links[row.Index]
	if !ok || link.Name == "" {
		return nil
	}
	isVXLANEntry := row.Self && link.Kind == string(datapath.VXLAN)
	isBridgeEntry := !row.Self && row.Static
	if !isVXLANEntry && !isBridgeEntry {
		return nil
	}

	entry := datapath.FDBEntry{NS: w.ns, Link: link.Name, MAC: row.MAC}
	if isVXLANEntry {
		entry.VTEP = row.VTEP
	}
	return []datapath.Event{datapath.FDBEvent{FDBEntry: entry, Self: row.Self, Gone: gone}}
}

// decodeQdisc reports changes to the root qdiscs in heddle's namespaces.
func (w *watcher) decodeQdisc(data []byte, gone bool) []datapath.Event {
	qdisc, ok := rtnl.ParseRootQdisc(data)
	if !ok || w.ns == hostNS || w.links[qdisc.Index].Name == "" {
		return nil
	}

	event := datapath.ShaperEvent{Link: datapath.LinkKey{NS: w.ns, Name: w.links[qdisc.Index].Name}}
	if !gone {
		event.Shaper = qdisc.Shaper
	}
	return []datapath.Event{event}
}

// decodeTable reports changes by other processes to heddle's tables and to the iptables chains
// that it shares with them. It omits balancers, which the reconciler does not repair; see WatchRules.
func (w *watcher) decodeTable(m syscall.NetlinkMessage) []datapath.Event {
	table := nft.TableOf(m)
	isShared := w.ns == hostNS && nft.AffectsAcceptRules(m)
	isReconciled := nft.IsOurs(table) && !nft.IsBalancer(table)
	if (isShared || isReconciled) && !w.tables.IsOwnPortID(m.Header.Pid) {
		return []datapath.Event{datapath.TableEvent{NS: w.ns, Table: table}}
	}
	return nil
}

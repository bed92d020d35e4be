// Package conntrack deletes entries from the kernel's connection tracking table.
package conntrack

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Flow is a tracked connection. Unless it is TCP, UDP or SCTP, it has no protocol name or ports.
type Flow struct {
	Frontend    datapath.Frontend // original destination
	Backend     netip.AddrPort    // reply source: the destination after DNAT
	Source      netip.AddrPort    // original source
	ReplyDest   netip.AddrPort    // reply destination: the source after SNAT
	Phase       Phase
	orig, reply []byte // encoded CTA_TUPLE_ORIG and CTA_TUPLE_REPLY
	id          []byte
}

// Dest returns the original destination.
func (f Flow) Dest() netip.AddrPort { return netip.AddrPortFrom(f.Frontend.Addr, f.Frontend.Port) }

// IsDNAT reports whether the destination is translated.
func (f Flow) IsDNAT() bool { return f.Dest() != f.Backend }

// Delete deletes the TCP, UDP and SCTP flows in ns for which match reports true. c must be a
// netfilter socket in ns.
func Delete(c *netlink.Conn, ns datapath.NS, match func(Flow) bool) error {
	return DeleteAnyProtocol(c, ns, func(f Flow) bool { return f.Frontend.Proto != "" && match(f) })
}

// DeleteAnyProtocol is like Delete, but includes protocols without ports, such as ICMP.
func DeleteAnyProtocol(c *netlink.Conn, ns datapath.NS, match func(Flow) bool) error {
	matched, err := List(c, ns, match)
	if err != nil {
		return err
	}
	for _, f := range matched {
		if err := f.delete(c, ns, nl.CTA_TUPLE_ORIG, f.orig); err != nil {
			return err
		}
	}
	return nil
}

// DeleteListed deletes flows of the default zone that List has returned some time ago. It finds them by
// their replies, because a new flow from the same port to another backend can have the same ID.
func DeleteListed(c *netlink.Conn, ns datapath.NS, flows []Flow) error {
	for _, f := range flows {
		if err := f.delete(c, ns, nl.CTA_TUPLE_REPLY, f.reply); err != nil {
			return err
		}
	}
	return nil
}

// List returns the flows in ns for which match reports true.
func List(c *netlink.Conn, ns datapath.NS, match func(Flow) bool) (matched []Flow, err error) {
	found, err := hasFlows(c, ns)
	if err != nil || !found {
		return nil, err
	}

	dump := netlink.Request(subsystem|nl.IPCTNL_MSG_CT_GET, 0, netlink.Netfilter(unix.AF_UNSPEC, 0))
	err = c.Dump(dump, func() { matched = nil }, func(m []byte) {
		if f, ok := parseFlow(m); ok && match(f) {
			matched = append(matched, f)
		}
	})
	if err != nil {
		return nil, fmt.Errorf("failed to list conntrack entries in %s: %w", ns, err)
	}
	return matched, nil
}

// delete deletes the flow, given the tuple of one of its directions.
func (f Flow) delete(c *netlink.Conn, ns datapath.NS, direction uint16, tuple []byte) error {
	family := uint8(unix.NFPROTO_IPV4)
	if f.Frontend.Addr.Is6() {
		family = unix.NFPROTO_IPV6
	}
	m := netlink.Request(subsystem|nl.IPCTNL_MSG_CT_DELETE, 0, netlink.Netfilter(family, 0)).
		Bytes(direction|unix.NLA_F_NESTED, tuple).Bytes(nl.CTA_ID, f.id)
	if err := c.Do(m); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("failed to delete a conntrack entry in %s: %w", ns, err)
	}
	return nil
}

// hasFlows reports whether the namespace has any flows. It saves a dump, which scans the table of
// the whole host even for an empty namespace.
func hasFlows(c *netlink.Conn, ns datapath.NS) (found bool, err error) {
	const stats, entries = 5, 1 // IPCTNL_MSG_CT_GET_STATS, CTA_STATS_GLOBAL_ENTRIES
	request := netlink.Request(subsystem|stats, 0, netlink.Netfilter(unix.AF_UNSPEC, 0))
	err = c.Get(request, func(m []byte) {
		found = len(m) > netlink.NetfilterSize &&
			netlink.BE32(netlink.Attribute(m[netlink.NetfilterSize:], entries)) > 0
	})
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EINVAL) {
		return false, datapath.Errorf(datapath.Unsupported,
			"the kernel cannot delete conntrack entries for removed backends: %w; load the module nf_conntrack_netlink", err)
	}
	if err != nil {
		return false, fmt.Errorf("failed to count conntrack entries in %s: %w", ns, err)
	}
	return found, nil
}

// Protocols maps the numbers of the IP protocols that have ports to their names.
var Protocols = map[byte]string{
	unix.IPPROTO_TCP: "tcp", unix.IPPROTO_UDP: "udp", unix.IPPROTO_SCTP: "sctp",
}

const subsystem = unix.NFNL_SUBSYS_CTNETLINK << 8

// parseFlow decodes a conntrack entry. It reports false if the entry has no addresses.
func parseFlow(b []byte) (f Flow, ok bool) {
	if len(b) < netlink.NetfilterSize {
		return f, false
	}
	attrs := b[netlink.NetfilterSize:]
	f.orig = netlink.Attribute(attrs, nl.CTA_TUPLE_ORIG)
	f.reply = netlink.Attribute(attrs, nl.CTA_TUPLE_REPLY)
	f.id = netlink.Attribute(attrs, nl.CTA_ID)

	from, to, proto := parseTuple(f.orig)
	f.Source = from
	f.Backend, f.ReplyDest, _ = parseTuple(f.reply)
	f.Frontend = datapath.Frontend{Addr: to.Addr(), Proto: Protocols[proto], Port: to.Port()}
	f.Phase = phaseOf(f.Frontend.Proto, b)
	return f, to.IsValid() && f.Backend.IsValid()
}

func parseTuple(b []byte) (from, to netip.AddrPort, proto byte) {
	ips, ports := netlink.Attribute(b, nl.CTA_TUPLE_IP), netlink.Attribute(b, nl.CTA_TUPLE_PROTO)
	addr := func(typ4, typ6 uint16) netip.Addr {
		v := netlink.Attribute(ips, typ4)
		if v == nil {
			v = netlink.Attribute(ips, typ6)
		}
		a, _ := netip.AddrFromSlice(v)
		return a
	}
	port := func(typ uint16) uint16 {
		if v := netlink.Attribute(ports, typ); len(v) == 2 {
			return uint16(v[0])<<8 | uint16(v[1])
		}
		return 0
	}

	if n := netlink.Attribute(ports, nl.CTA_PROTO_NUM); len(n) == 1 {
		proto = n[0]
	}
	from = netip.AddrPortFrom(addr(nl.CTA_IP_V4_SRC, nl.CTA_IP_V6_SRC), port(nl.CTA_PROTO_SRC_PORT))
	to = netip.AddrPortFrom(addr(nl.CTA_IP_V4_DST, nl.CTA_IP_V6_DST), port(nl.CTA_PROTO_DST_PORT))
	return from, to, proto
}

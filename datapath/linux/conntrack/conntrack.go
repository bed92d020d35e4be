// Package conntrack deletes entries from the kernel's connection tracking table.
package conntrack

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"time"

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
	ExpiresIn   time.Duration
	tcpState    uint8
	hasReply    bool
	serverFirst bool   // the backend has sent the first FIN
	orig, reply []byte // encoded CTA_TUPLE_ORIG and CTA_TUPLE_REPLY
	id          []byte
}

// Dest returns the original destination.
func (f Flow) Dest() netip.AddrPort { return netip.AddrPortFrom(f.Frontend.Addr, f.Frontend.Port) }

// IsDNAT reports whether the destination is translated.
func (f Flow) IsDNAT() bool { return f.Dest() != f.Backend }

// Zone returns the zone that only the original direction has, or 0. For a published port, it identifies an ingress node.
func (f Flow) Zone() uint16 {
	const tupleZone = 3 // CTA_TUPLE_ZONE
	if v := netlink.Attribute(f.orig, tupleZone); len(v) == 2 {
		return binary.BigEndian.Uint16(v)
	}
	return 0
}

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
	return DeleteListed(c, ns, matched)
}

// DeleteListed deletes flows that List has returned.
func DeleteListed(c *netlink.Conn, ns datapath.NS, flows []Flow) error {
	for _, f := range flows {
		if err := f.delete(c, ns); err != nil {
			return err
		}
	}
	return nil
}

// List returns the flows in ns for which match reports true. If there are filters, each such flow must
// pass one, and is listed twice if it passes two.
func List(c *netlink.Conn, ns datapath.NS, match func(Flow) bool, filters ...Filter) (matched []Flow, err error) {
	count, err := countFlows(c, ns)
	if err != nil || count == 0 {
		return nil, err
	}

	for _, filter := range cheapest(filters, count) {
		earlier := len(matched)
		err = c.Dump(filter.request(), func() { matched = matched[:earlier] }, func(m []byte) {
			if f, ok := parseFlow(m); ok && match(f) {
				matched = append(matched, f)
			}
		})
		if err != nil {
			return nil, fmt.Errorf("failed to list conntrack entries in %s: %w", ns, err)
		}
	}
	return matched, nil
}

// delete looks the entry up by its reply tuple, which names the backend. A connection that has reused the port
// since the listing has the same original tuple, and often the same ID: a hash of that tuple and a memory address.
func (f Flow) delete(c *netlink.Conn, ns datapath.NS) error {
	return sendDeletion(c, ns, f.deletion().Bytes(nl.CTA_TUPLE_REPLY|unix.NLA_F_NESTED, f.reply).Bytes(nl.CTA_ID, f.id))
}

// deletion starts a request to delete an entry of the flow's family. Without a tuple, it would delete all.
func (f Flow) deletion() *netlink.Message { return request(nl.IPCTNL_MSG_CT_DELETE, f.Frontend.Addr) }

// request starts a request about an entry of an address's family.
func request(kind uint16, a netip.Addr) *netlink.Message {
	family := uint8(unix.NFPROTO_IPV4)
	if a.Is6() {
		family = unix.NFPROTO_IPV6
	}
	return netlink.Request(subsystem|kind, 0, netlink.Netfilter(family, 0))
}

func sendDeletion(c *netlink.Conn, ns datapath.NS, m *netlink.Message) error {
	if err := c.Do(m); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("failed to delete a conntrack entry in %s: %w", ns, err)
	}
	return nil
}

// countFlows returns the number of flows in the namespace. It can save a dump, which scans the table of
// the whole host even for an empty namespace.
func countFlows(c *netlink.Conn, ns datapath.NS) (count int, err error) {
	const stats, entries = 5, 1 // IPCTNL_MSG_CT_GET_STATS, CTA_STATS_GLOBAL_ENTRIES
	request := netlink.Request(subsystem|stats, 0, netlink.Netfilter(unix.AF_UNSPEC, 0))
	err = c.Get(request, func(m []byte) {
		if len(m) > netlink.NetfilterSize {
			count = int(netlink.BE32(netlink.Attribute(m[netlink.NetfilterSize:], entries)))
		}
	})
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EINVAL) {
		return 0, datapath.Errorf(datapath.Unsupported,
			"the kernel cannot delete conntrack entries for removed backends: %w; load the module nf_conntrack_netlink", err)
	}
	if err != nil {
		return 0, fmt.Errorf("failed to count conntrack entries in %s: %w", ns, err)
	}
	return count, nil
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
	f.hasReply = netlink.BE32(netlink.Attribute(attrs, nl.CTA_STATUS))&statusSeenReply != 0

	from, to, proto := parseTuple(f.orig)
	f.Source = from
	f.Backend, f.ReplyDest, _ = parseTuple(f.reply)
	f.Frontend = datapath.Frontend{Addr: to.Addr(), Proto: Protocols[proto], Port: to.Port()}
	f.tcpState, f.ExpiresIn = parseTCP(b)
	f.Phase, f.serverFirst = phaseOf(f, b), hasServerClosedFirst(b)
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

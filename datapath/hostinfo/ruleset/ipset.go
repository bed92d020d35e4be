package ruleset

import (
	"encoding/binary"
	"errors"
	"maps"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// ipsets says whether the sets of the iptables match `set` have some addresses. They can be huge, so the
// kernel is asked about each address.
type ipsets map[ipsetQuery]bool

type ipsetQuery struct {
	index uint16
	addr  netip.Addr
}

// Constants of linux/netfilter/ipset/ip_set.h.
const (
	ipsetProtocol      = 7
	ipsetCmdTest       = 11
	ipsetCmdGetByIndex = 15
	ipsetAttrProtocol  = 1
	ipsetAttrName      = 2
	ipsetAttrData      = 7
	ipsetAttrIndex     = 11
	ipsetAttrIP        = 1
	ipsetAttrIPv4      = 1
	ipsetAttrIPv6      = 2
	ipsetErrAbsent     = unix.Errno(4103) // IPSET_ERR_EXIST
)

// isPlainSet reports whether m looks up one address in an ipset, without conditions on its counters.
func (m match) isPlainSet() bool {
	const dimensions, size = 2, 4 // in struct xt_set_info
	return m.name == "set" && m.revision >= 1 && len(m.info) >= size && m.info[dimensions] == 1 &&
		!slices.ContainsFunc(m.info[size:], func(b byte) bool { return b != 0 })
}

func (m match) inSet(p *packet) tristate {
	const flags, inverted, bySource = 3, 1, 2 // an offset, IPSET_INV_MATCH and IPSET_DIM_ONE_SRC
	addr := p.destination
	if m.info[flags]&bySource != 0 {
		addr = p.source
	}
	has, isKnown := p.ipsets[ipsetQuery{m.u16(0), addr}]
	if !isKnown {
		return maybe
	}
	return tristateOf(has).invertedIf(m.info[flags]&inverted != 0)
}

// WithIPSets returns f with what its ipsets say about the peers. Whatever cannot be read stays unknown.
func (f Firewall) WithIPSets(c *netlink.Conn, peers []Peer) Firewall {
	addrs := map[netip.Addr]bool{}
	for _, peer := range peers {
		for _, port := range peer.Ports {
			addrs[port.From.Nodes[0]], addrs[strangerLike(port.From.Nodes[0])] = true, true
		}
	}
	return f.withIPSetsFor(c, slices.Collect(maps.Keys(addrs))...)
}

// withIPSetsFor is WithIPSets for some addresses.
func (f Firewall) withIPSetsFor(c *netlink.Conn, addrs ...netip.Addr) Firewall {
	f.ipsets = ipsets{}
	for index := range f.ipsetIndexes() {
		var name string
		byIndex := ipsetRequest(ipsetCmdGetByIndex).Bytes(ipsetAttrIndex|unix.NLA_F_NET_BYTEORDER, binary.BigEndian.AppendUint16(nil, index))
		if c.Get(byIndex, func(b []byte) { name = attributes(b[netlink.NetfilterSize:]).text(ipsetAttrName) }) != nil {
			continue
		}
		for _, addr := range addrs {
			if !addr.IsValid() {
				continue
			}
			if err := c.Do(ipsetElement(ipsetCmdTest, name, addr)); err == nil || errors.Is(err, ipsetErrAbsent) {
				f.ipsets[ipsetQuery{index, addr}] = err == nil
			}
		}
	}
	return f
}

func (f Firewall) ipsetIndexes() map[uint16]bool {
	indexes := map[uint16]bool{}
	for _, b := range f.bases {
		follow(b, func(r *rule) (tristate, []action) {
			for _, e := range r.expressions {
				if m, isMatch := e.(match); isMatch && m.isPlainSet() {
					indexes[m.u16(0)] = true
				}
			}
			return evaluateAny(r)
		})
	}
	return indexes
}

func ipsetRequest(command uint16) *netlink.Message {
	return netlink.Request(unix.NFNL_SUBSYS_IPSET<<8|command, 0, netlink.Netfilter(unix.NFPROTO_IPV4, 0)).U8(ipsetAttrProtocol, ipsetProtocol)
}

func ipsetElement(command uint16, set string, addr netip.Addr) *netlink.Message {
	var version uint16 = ipsetAttrIPv6
	if addr.Is4() {
		version = ipsetAttrIPv4
	}
	m := ipsetRequest(command).Str(ipsetAttrName, set)
	return m.Nest(ipsetAttrData|unix.NLA_F_NESTED, func() {
		m.Nest(ipsetAttrIP|unix.NLA_F_NESTED, func() { m.Bytes(version|unix.NLA_F_NET_BYTEORDER, addr.AsSlice()) })
	})
}

package nft

import (
	"encoding/binary"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// message starts a message about the table. The first attribute is the table name in every type of
// message.
func (t table) message(typ, flags uint16) *netlink.Message {
	return netlink.Request(unix.NFNL_SUBSYS_NFTABLES<<8|typ, flags,
		netlink.Netfilter(t.family(), 0)).Str(unix.NFTA_TABLE_NAME, t.name)
}

func (t table) family() byte {
	if t.bridge {
		return unix.NFPROTO_BRIDGE
	}
	return unix.NFPROTO_INET
}

// setMessage returns the message that creates an empty set. id must be unique in the transaction.
func (t table) setMessage(name string, id, flags uint32, typ namedSet) *netlink.Message {
	m := t.message(unix.NFT_MSG_NEWSET, unix.NLM_F_CREATE).Str(unix.NFTA_SET_NAME, name).
		BE32(unix.NFTA_SET_ID, id).BE32(unix.NFTA_SET_KEY_TYPE, typ.key.GetNFTMagic()).
		BE32(unix.NFTA_SET_KEY_LEN, typ.key.Bytes)
	flags |= typ.flags
	if typ.timeout != 0 {
		m.Bytes(unix.NFTA_SET_TIMEOUT, binary.BigEndian.AppendUint64(nil, uint64(typ.timeout.Milliseconds())))
	}
	if typ.size != 0 {
		m.Nest(unix.NFTA_SET_DESC|unix.NLA_F_NESTED, func() { m.BE32(unix.NFTA_SET_DESC_SIZE, typ.size) })
	}
	switch typ.data {
	case nftables.SetDatatype{}:
		return m.BE32(unix.NFTA_SET_FLAGS, flags)
	case nftables.TypeVerdict:
		m.BE32(unix.NFTA_SET_DATA_TYPE, dataVerdict)
	default:
		m.BE32(unix.NFTA_SET_DATA_TYPE, typ.data.GetNFTMagic()).
			BE32(unix.NFTA_SET_DATA_LEN, typ.data.Bytes)
	}
	return m.BE32(unix.NFTA_SET_FLAGS, flags|unix.NFT_SET_MAP)
}

// anonymousSetMessages returns the messages that create an anonymous set with its elements.
func (t table) anonymousSetMessages(s tableSet) []*netlink.Message {
	flags := uint32(unix.NFT_SET_ANONYMOUS | unix.NFT_SET_CONSTANT)
	if s.set.Interval {
		flags |= unix.NFT_SET_INTERVAL
	}
	m := t.setMessage(s.set.Name, s.set.ID, flags, namedSet{key: s.set.KeyType, data: s.set.DataType})
	m.Nest(unix.NFTA_SET_DESC|unix.NLA_F_NESTED, func() {
		m.BE32(unix.NFTA_SET_DESC_SIZE, uint32(len(s.elements)))
	})
	all := []*netlink.Message{m}
	for part := range slices.Chunk(s.elements, maxElementsPerMessage) {
		m := t.message(unix.NFT_MSG_NEWSETELEM, unix.NLM_F_CREATE).
			Str(unix.NFTA_SET_ELEM_LIST_SET, s.set.Name).
			BE32(unix.NFTA_SET_ELEM_LIST_SET_ID, s.set.ID)
		all = append(all, m.Nest(unix.NFTA_SET_ELEM_LIST_ELEMENTS|unix.NLA_F_NESTED, func() {
			for _, e := range part {
				m.Nest(unix.NFTA_LIST_ELEM|unix.NLA_F_NESTED, func() {
					addElement(m, setElement{key: e.Key, data: e.Val, end: e.IntervalEnd})
				})
			}
		}))
	}
	return all
}

// elementMessages returns the messages that add elements to named sets or delete them, depending on
// typ.
func (t table) elementMessages(typ uint16, sets map[string][]setElement) (all []*netlink.Message) {
	for set, elements := range sets {
		for part := range slices.Chunk(elements, maxElementsPerMessage) {
			m := t.message(typ, unix.NLM_F_CREATE).Str(unix.NFTA_SET_ELEM_LIST_SET, set)
			all = append(all, m.Nest(unix.NFTA_SET_ELEM_LIST_ELEMENTS|unix.NLA_F_NESTED, func() {
				for _, e := range part {
					m.Nest(unix.NFTA_LIST_ELEM|unix.NLA_F_NESTED, func() { addElement(m, e) })
				}
			}))
		}
	}
	return all
}

// counterMessage starts a message about a named counter.
func (t table) counterMessage(typ, flags uint16, name string) *netlink.Message {
	return t.message(typ, flags).Str(unix.NFTA_OBJ_NAME, name).
		BE32(unix.NFTA_OBJ_TYPE, unix.NFT_OBJECT_COUNTER)
}

func (t table) newCounterMessage(name string, packets uint64) *netlink.Message {
	m := t.counterMessage(unix.NFT_MSG_NEWOBJ, unix.NLM_F_CREATE, name)
	return m.Nest(unix.NFTA_OBJ_DATA|unix.NLA_F_NESTED, func() {
		m.Bytes(unix.NFTA_COUNTER_PACKETS, binary.BigEndian.AppendUint64(nil, packets))
	})
}

func (t table) chainMessage(ch chain) *netlink.Message {
	m := t.message(unix.NFT_MSG_NEWCHAIN, unix.NLM_F_CREATE).Str(unix.NFTA_CHAIN_NAME, ch.name)
	if ch.hook == nil {
		return m
	}
	m.Str(unix.NFTA_CHAIN_TYPE, string(ch.kind))
	return m.Nest(unix.NFTA_CHAIN_HOOK|unix.NLA_F_NESTED, func() {
		m.BE32(unix.NFTA_HOOK_HOOKNUM, uint32(*ch.hook)).
			BE32(unix.NFTA_HOOK_PRIORITY, uint32(ch.priority))
	})
}

func (t table) ruleMessage(
	chain string, exprs []expr.Any, comment string,
) (m *netlink.Message, err error) {
	m = t.message(unix.NFT_MSG_NEWRULE, unix.NLM_F_CREATE|unix.NLM_F_APPEND).
		Str(unix.NFTA_RULE_CHAIN, chain).
		Bytes(unix.NFTA_RULE_USERDATA, userdata.AppendString(nil, userdata.TypeComment, comment))
	m.Nest(unix.NFTA_RULE_EXPRESSIONS|unix.NLA_F_NESTED, func() {
		for _, e := range exprs {
			if raw, ok := e.(rawExpr); ok {
				m.Nest(unix.NFTA_LIST_ELEM|unix.NLA_F_NESTED, func() { raw.addTo(m) })
				continue
			}
			var b []byte
			if b, err = expr.Marshal(t.family(), e); err != nil {
				return
			}
			m.Bytes(unix.NFTA_LIST_ELEM|unix.NLA_F_NESTED, b)
		}
	})
	return m, err
}

// rawExpr is an expression that the nftables library cannot encode, so only Conn.install can write
// it.
type rawExpr interface{ addTo(*netlink.Message) }

// setSourceIPv6 writes register 1 to the IPv6 source address and updates the transport checksum. The
// library omits the checksum flags unless there is a header checksum, which IPv6 lacks.
type setSourceIPv6 struct{ expr.Any }

func (setSourceIPv6) addTo(m *netlink.Message) {
	const offset, length = 8, 16
	m.Str(unix.NFTA_EXPR_NAME, "payload").Nest(unix.NFTA_EXPR_DATA|unix.NLA_F_NESTED, func() {
		m.BE32(unix.NFTA_PAYLOAD_SREG, 1).BE32(unix.NFTA_PAYLOAD_BASE, unix.NFT_PAYLOAD_NETWORK_HEADER).
			BE32(unix.NFTA_PAYLOAD_OFFSET, offset).BE32(unix.NFTA_PAYLOAD_LEN, length).
			BE32(unix.NFTA_PAYLOAD_CSUM_FLAGS, unix.NFT_PAYLOAD_L4CSUM_PSEUDOHDR)
	})
}

// setOriginalZone sets the conntrack zone of a connection's original direction from register 1. The
// library cannot encode a direction for a zone.
type setOriginalZone struct{ expr.Any }

func (setOriginalZone) addTo(m *netlink.Message) {
	m.Str(unix.NFTA_EXPR_NAME, "ct").Nest(unix.NFTA_EXPR_DATA|unix.NLA_F_NESTED, func() {
		m.BE32(unix.NFTA_CT_KEY, unix.NFT_CT_ZONE).BE32(unix.NFTA_CT_SREG, 1).
			U8(unix.NFTA_CT_DIRECTION, expr.CtDirOriginal)
	})
}

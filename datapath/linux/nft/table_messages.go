package nft

import (
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// maxElementsPerMessage keeps a list of set elements within the 64 KiB limit of a netlink attribute.
const maxElementsPerMessage = 500

// Constants that package unix lacks.
const (
	setExpression = 17 // NFTA_SET_EXPR
	dataVerdict   = 0xffffff00
	verdictGoto   = 1<<32 - 4 // NFT_GOTO as an unsigned number
)

// message starts a message about the table. The first attribute is the table name in every type of
// message.
func (id tableID) message(typ, flags uint16) *netlink.Message {
	return netlink.Request(unix.NFNL_SUBSYS_NFTABLES<<8|typ, flags,
		netlink.Netfilter(id.family, 0)).Str(unix.NFTA_TABLE_NAME, id.name)
}

// setMessage returns the message that creates an empty set. setID must be unique in the transaction.
func (id tableID) setMessage(name string, setID uint32, typ namedSet) *netlink.Message {
	m := id.message(unix.NFT_MSG_NEWSET, unix.NLM_F_CREATE).Str(unix.NFTA_SET_NAME, name).
		BE32(unix.NFTA_SET_ID, setID).BE32(unix.NFTA_SET_KEY_TYPE, typ.key.GetNFTMagic()).
		BE32(unix.NFTA_SET_KEY_LEN, typ.key.Bytes)
	if typ.timeout != 0 {
		m.Bytes(unix.NFTA_SET_TIMEOUT, binary.BigEndian.AppendUint64(nil, uint64(typ.timeout.Milliseconds())))
	}
	if typ.size != 0 {
		m.Nest(unix.NFTA_SET_DESC|unix.NLA_F_NESTED, func() { m.BE32(unix.NFTA_SET_DESC_SIZE, typ.size) })
	}
	if typ.counts {
		m.Nest(setExpression|unix.NLA_F_NESTED, func() {
			m.Str(unix.NFTA_EXPR_NAME, "counter").Nest(unix.NFTA_EXPR_DATA|unix.NLA_F_NESTED, func() {})
		})
	}
	if hints := typ.userData(); hints != nil {
		m.Bytes(unix.NFTA_SET_USERDATA, hints)
	}

	switch typ.data {
	case nftables.SetDatatype{}:
		return m.BE32(unix.NFTA_SET_FLAGS, typ.flags)
	case nftables.TypeVerdict:
		m.BE32(unix.NFTA_SET_DATA_TYPE, dataVerdict)
	default:
		m.BE32(unix.NFTA_SET_DATA_TYPE, typ.data.GetNFTMagic()).BE32(unix.NFTA_SET_DATA_LEN, typ.data.Bytes)
	}
	return m.BE32(unix.NFTA_SET_FLAGS, typ.flags|unix.NFT_SET_MAP)
}

// userData returns what only nft(8) reads of a set.
func (s namedSet) userData() (b []byte) {
	const hostByteOrder = 1 // without it, nft lists such values backward
	if isInHostOrder(s.key) {
		b = userdata.AppendUint32(b, userdata.NFTNL_UDATA_SET_KEYBYTEORDER, hostByteOrder)
	}
	if isInHostOrder(s.data) {
		b = userdata.AppendUint32(b, userdata.NFTNL_UDATA_SET_DATABYTEORDER, hostByteOrder)
	}

	if s.typeofKey != nil {
		b = userdata.Append(b, userdata.NFTNL_UDATA_SET_KEY_TYPEOF, s.typeofKey)
	}
	if s.typeofData != nil {
		b = userdata.Append(b, userdata.NFTNL_UDATA_SET_DATA_TYPEOF, s.typeofData)
	}
	if s.comment != "" {
		b = userdata.AppendString(b, userdata.NFTNL_UDATA_SET_COMMENT, s.comment)
	}
	return b
}

func isInHostOrder(t nftables.SetDatatype) bool {
	return t == nftables.TypeIFName || t == nftables.TypeMark || t.Name == nftables.TypeInteger.Name
}

// anonymousSetMessages returns the messages that create the anonymous sets with their elements.
func (t *table) anonymousSetMessages() (all []*netlink.Message) {
	for i, s := range t.anonymous {
		id, typ := uint32(i+1), s.typ
		typ.flags |= unix.NFT_SET_ANONYMOUS | unix.NFT_SET_CONSTANT
		typ.size = uint32(len(s.elements))
		all = append(all, t.setMessage(s.name(), id, typ))

		for part := range slices.Chunk(s.elements, maxElementsPerMessage) {
			m := t.elementsMessage(unix.NFT_MSG_NEWSETELEM, s.name(), part)
			all = append(all, m.BE32(unix.NFTA_SET_ELEM_LIST_SET_ID, id))
		}
	}
	return all
}

// setElement is an element in a message. A map element has either data or a chain.
type setElement struct {
	key, data []byte
	chain     string
	end       bool          // it ends an interval
	timeout   time.Duration // 0 for the set's own
}

func (e namedElement) encoded() setElement {
	return setElement{key: []byte(e.key), data: []byte(e.data), chain: e.chain, end: e.end}
}

func appendElement(to map[string][]setElement, set string, e setElement) {
	to[set] = append(to[set], e)
}

// elementMessages returns the messages that add elements to named sets or delete them, depending on
// typ.
func (id tableID) elementMessages(typ uint16, sets map[string][]setElement) (all []*netlink.Message) {
	for set, elements := range sets {
		for part := range slices.Chunk(elements, maxElementsPerMessage) {
			all = append(all, id.elementsMessage(typ, set, part))
		}
	}
	return all
}

func (id tableID) elementsMessage(typ uint16, set string, elements []setElement) *netlink.Message {
	m := id.message(typ, unix.NLM_F_CREATE).Str(unix.NFTA_SET_ELEM_LIST_SET, set)
	return m.Nest(unix.NFTA_SET_ELEM_LIST_ELEMENTS|unix.NLA_F_NESTED, func() {
		for _, e := range elements {
			m.Nest(unix.NFTA_LIST_ELEM|unix.NLA_F_NESTED, func() { e.addTo(m) })
		}
	})
}

func (e setElement) addTo(m *netlink.Message) {
	m.Nest(unix.NFTA_SET_ELEM_KEY|unix.NLA_F_NESTED, func() { m.Bytes(unix.NFTA_DATA_VALUE, e.key) })
	if e.end {
		m.BE32(unix.NFTA_SET_ELEM_FLAGS, unix.NFT_SET_ELEM_INTERVAL_END)
	}
	if e.timeout > 0 {
		m.Bytes(unix.NFTA_SET_ELEM_TIMEOUT, binary.BigEndian.AppendUint64(nil, uint64(e.timeout.Milliseconds())))
	}

	switch {
	case len(e.data) > 0:
		m.Nest(unix.NFTA_SET_ELEM_DATA|unix.NLA_F_NESTED, func() { m.Bytes(unix.NFTA_DATA_VALUE, e.data) })
	case e.chain != "":
		m.Nest(unix.NFTA_SET_ELEM_DATA|unix.NLA_F_NESTED, func() {
			m.Nest(unix.NFTA_DATA_VERDICT|unix.NLA_F_NESTED, func() {
				m.BE32(unix.NFTA_VERDICT_CODE, verdictGoto).Str(unix.NFTA_VERDICT_CHAIN, e.chain)
			})
		})
	}
}

// objectRequest starts a message about a named object.
func (id tableID) objectRequest(typ, flags uint16, o object) *netlink.Message {
	return id.message(typ, flags).Str(unix.NFTA_OBJ_NAME, o.name).BE32(unix.NFTA_OBJ_TYPE, o.kind)
}

// objectMessage returns the message that creates a named object.
func (id tableID) objectMessage(o object) *netlink.Message {
	m := id.objectRequest(unix.NFT_MSG_NEWOBJ, unix.NLM_F_CREATE, o)
	return m.Nest(unix.NFTA_OBJ_DATA|unix.NLA_F_NESTED, func() {
		if o.isCounter() {
			m.Bytes(unix.NFTA_COUNTER_PACKETS, binary.BigEndian.AppendUint64(nil, o.packets))
		} else {
			o.data(m)
		}
	})
}

// chainMessage returns the message that creates an empty chain.
func (id tableID) chainMessage(ch chain) *netlink.Message {
	m := id.message(unix.NFT_MSG_NEWCHAIN, unix.NLM_F_CREATE).Str(unix.NFTA_CHAIN_NAME, ch.name)
	if ch.hook == (hook{}) {
		return m
	}

	m.Str(unix.NFTA_CHAIN_TYPE, string(ch.hook.kind))
	return m.Nest(unix.NFTA_CHAIN_HOOK|unix.NLA_F_NESTED, func() {
		m.BE32(unix.NFTA_HOOK_HOOKNUM, uint32(ch.hook.number)).BE32(unix.NFTA_HOOK_PRIORITY, uint32(ch.hook.priority))
		if ch.hook.device != "" {
			m.Str(unix.NFTA_HOOK_DEV, ch.hook.device)
		}
	})
}

// ruleMessage returns the message that appends a rule to a chain.
func (id tableID) ruleMessage(chain string, exprs []expr.Any) (m *netlink.Message, err error) {
	m = id.message(unix.NFT_MSG_NEWRULE, unix.NLM_F_CREATE|unix.NLM_F_APPEND).Str(unix.NFTA_RULE_CHAIN, chain)
	m.Nest(unix.NFTA_RULE_EXPRESSIONS|unix.NLA_F_NESTED, func() {
		for _, e := range exprs {
			if raw, ok := e.(rawExpr); ok {
				m.Nest(unix.NFTA_LIST_ELEM|unix.NLA_F_NESTED, func() { raw.addTo(m) })
				continue
			}

			var b []byte
			if b, err = expr.Marshal(id.family, e); err != nil {
				return
			}
			m.Bytes(unix.NFTA_LIST_ELEM|unix.NLA_F_NESTED, b)
		}
	})
	if err != nil {
		return nil, fmt.Errorf("failed to encode a rule of chain %s in table %s: %w", chain, id.name, err)
	}
	return m, nil
}

// withComment adds a comment and originalMark to a rule's message.
func withComment(rule *netlink.Message, comment string) *netlink.Message {
	data := userdata.AppendString(nil, userdata.TypeComment, comment)
	return rule.Bytes(unix.NFTA_RULE_USERDATA, userdata.Append(data, originalMark, []byte{1}))
}

// commentedRules returns the messages that add the rules of chains that bring their own comments.
func (id tableID) commentedRules(chains ...chain) (all []*netlink.Message, err error) {
	for _, ch := range chains {
		for i, exprs := range ch.rules {
			m, err := id.ruleMessage(ch.name, exprs)
			if err != nil {
				return nil, err
			}
			all = append(all, withComment(m, ch.comments[i]))
		}
	}
	return all, nil
}

// rawExpr is an expression that the nftables library cannot encode.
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

// forwardToDevice sends a frame out of the device whose index is in register 1.
type forwardToDevice struct{ expr.Any }

func (forwardToDevice) addTo(m *netlink.Message) {
	m.Str(unix.NFTA_EXPR_NAME, "fwd").Nest(unix.NFTA_EXPR_DATA|unix.NLA_F_NESTED, func() {
		m.BE32(unix.NFTA_FWD_SREG_DEV, unix.NFT_REG_1)
	})
}

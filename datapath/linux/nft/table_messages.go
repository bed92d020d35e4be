package nft

import (
	"fmt"
	"slices"

	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// replace atomically replaces any table of the same name, or deletes it if t has no chains. It does
// not check ownership, so it is only for heddle's own namespaces. Sets must be anonymous and have
// no intervals.
func (c *Conn) replace(t table) error {
	create := t.message(unix.NFT_MSG_NEWTABLE, unix.NLM_F_CREATE)
	all := []*netlink.Message{create, t.message(unix.NFT_MSG_DELTABLE, 0)}
	if len(t.chains) > 0 {
		all = append(all, create)
	}
	for _, s := range t.sets {
		all = append(all, t.setMessages(s)...)
	}
	for i, ch := range t.chains {
		all = append(all, t.chainMessage(ch))
		for j, exprs := range ch.rules {
			m, err := t.ruleMessage(ch.name, exprs, t.comment(i, j))
			if err != nil {
				return fmt.Errorf("failed to encode a rule of table %s: %w", t.name, err)
			}
			all = append(all, m)
		}
	}
	if err := c.transact(all...); err != nil {
		return explainNFT(fmt.Errorf("failed to write table %s: %w", t.name, err))
	}
	return nil
}

// message starts a message about the table. The first attribute is the table name in every type of
// message.
func (t table) message(typ, flags uint16) *netlink.Message {
	return netlink.Request(unix.NFNL_SUBSYS_NFTABLES<<8|typ, flags,
		netlink.Netfilter(unix.NFPROTO_INET, 0)).Str(unix.NFTA_TABLE_NAME, t.name)
}

func (t table) setMessages(s tableSet) []*netlink.Message {
	m := t.message(unix.NFT_MSG_NEWSET, unix.NLM_F_CREATE).Str(unix.NFTA_SET_NAME, s.set.Name).
		BE32(unix.NFTA_SET_ID, s.set.ID).BE32(unix.NFTA_SET_KEY_TYPE, s.set.KeyType.GetNFTMagic()).
		BE32(unix.NFTA_SET_KEY_LEN, s.set.KeyType.Bytes)
	flags := uint32(unix.NFT_SET_ANONYMOUS | unix.NFT_SET_CONSTANT)
	if s.set.IsMap {
		flags |= unix.NFT_SET_MAP
		m.BE32(unix.NFTA_SET_DATA_TYPE, s.set.DataType.GetNFTMagic()).
			BE32(unix.NFTA_SET_DATA_LEN, s.set.DataType.Bytes)
	}
	m.BE32(unix.NFTA_SET_FLAGS, flags).Nest(unix.NFTA_SET_DESC|unix.NLA_F_NESTED, func() {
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
					addElement(m, setElement{key: e.Key, data: e.Val})
				})
			}
		}))
	}
	return all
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
			if z, is := e.(setOriginalZone); is {
				m.Nest(unix.NFTA_LIST_ELEM|unix.NLA_F_NESTED, func() { z.addTo(m) })
				continue
			}
			var b []byte
			if b, err = expr.Marshal(unix.NFPROTO_INET, e); err != nil {
				return
			}
			m.Bytes(unix.NFTA_LIST_ELEM|unix.NLA_F_NESTED, b)
		}
	})
	return m, err
}

// setOriginalZone sets the conntrack zone of a connection's original direction from register 1. The
// nftables library cannot encode a direction for a zone, so only Conn.replace can write it.
type setOriginalZone struct{ expr.Any }

func (setOriginalZone) addTo(m *netlink.Message) {
	m.Str(unix.NFTA_EXPR_NAME, "ct").Nest(unix.NFTA_EXPR_DATA|unix.NLA_F_NESTED, func() {
		m.BE32(unix.NFTA_CT_KEY, unix.NFT_CT_ZONE).BE32(unix.NFTA_CT_SREG, 1).
			U8(unix.NFTA_CT_DIRECTION, expr.CtDirOriginal)
	})
}

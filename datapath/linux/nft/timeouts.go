package nft

import (
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// HalfClosedSeconds is how long conntrack keeps an idle TCP connection that one end has shut down
// for writing. The kernel's 60 s would lose a later reply, so this is its default for established
// connections. Unlike those, the entries are evicted when the table is full.
const HalfClosedSeconds = 5 * 24 * 60 * 60

// timeoutRules returns a table that applies HalfClosedSeconds to the matching connections, in a
// namespace whose sysctls are not heddle's. The kernel copies the other timeouts from the sysctls
// when the table is written. As nft would print it, for one family:
//
//	table inet heddle-timeouts {
//		ct timeout half-closed4 { protocol tcp; l3proto ip; policy = { close_wait : 5d } }
//		chain postrouting { type filter hook postrouting priority filter
//			MATCH meta nfproto ipv4 ct timeout set "half-closed4"
//		}
//	}
//
// It is a table of its own because open connections lose the timeout when it is rewritten.
func timeoutRules(name, text string, matches ...[]expr.Any) table {
	ch := filterChain("postrouting", nftables.ChainHookPostrouting, 0)
	for _, match := range matches {
		for _, f := range families {
			ch.rules = append(ch.rules, slices.Concat(match, familyIs(f.proto),
				[]expr.Any{&expr.Objref{Type: int(nftables.ObjTypeCtTimeout), Name: f.timeoutObject()}}))
		}
	}
	return table{name: name, text: "1 timeouts " + text, chains: []chain{ch}}
}

// hostTimeouts returns the table for the connections that pass through an uplink.
func hostTimeouts(uplinks string) table {
	return timeoutRules(tableName+"-timeouts", uplinks,
		linkIs(expr.MetaKeyIIFNAME, uplinks), linkIs(expr.MetaKeyOIFNAME, uplinks))
}

// balancerTimeouts returns the table for the connections that a Balancer translates.
func balancerTimeouts() table { return timeoutRules(balancerTable+"-timeouts", "dnat", isDNAT) }

func (f inetFamily) timeoutObject() string { return "half-closed" + f.suffix }

// timeoutMessages returns the messages that create a table from timeoutRules. The library cannot
// write it, because it would override all timeouts with defaults of its own.
func (t table) timeoutMessages() ([]*netlink.Message, error) {
	const closeWait = 5 // CTA_TIMEOUT_TCP_CLOSE_WAIT

	all := []*netlink.Message{t.message(unix.NFT_MSG_NEWTABLE, unix.NLM_F_CREATE)}
	for _, f := range families {
		m := t.message(unix.NFT_MSG_NEWOBJ, unix.NLM_F_CREATE).Str(unix.NFTA_OBJ_NAME, f.timeoutObject()).
			BE32(unix.NFTA_OBJ_TYPE, uint32(nftables.ObjTypeCtTimeout))
		all = append(all, m.Nest(unix.NFTA_OBJ_DATA|unix.NLA_F_NESTED, func() {
			m.Bytes(expr.NFTA_CT_TIMEOUT_L3PROTO, bigEndian(uint16(f.proto)))
			m.U8(expr.NFTA_CT_TIMEOUT_L4PROTO, unix.IPPROTO_TCP)
			m.Nest(expr.NFTA_CT_TIMEOUT_DATA|unix.NLA_F_NESTED, func() { m.BE32(closeWait, HalfClosedSeconds) })
		}))
	}

	ch := t.chains[0]
	all = append(all, t.chainMessage(ch))
	for i, exprs := range ch.rules {
		m, err := t.ruleMessage(ch.name, exprs, t.comment(0, i))
		if err != nil {
			return nil, fmt.Errorf("failed to encode a rule of table %s: %w", t.name, err)
		}
		all = append(all, m)
	}
	return all, nil
}

// timeoutUpdate returns the messages that install a table from timeoutRules. There are none if it
// is up to date, or if the kernel does not support it.
func (c *Conn) timeoutUpdate(t table) (all []*netlink.Message, err error) {
	if !HasTimeoutPolicies() {
		return nil, nil
	}

	var exists, current bool
	err = c.withLibrary(func(lib *nftables.Conn) (err error) {
		if exists, err = t.exists(lib); err != nil || !exists {
			return err
		}
		if current, err = t.isCurrent(lib); err != nil || current {
			return err
		}
		return t.checkOwned(lib)
	})
	if err != nil || current {
		return nil, err
	}

	if exists {
		all = append(all, t.message(unix.NFT_MSG_DELTABLE, 0))
	}
	contents, err := t.timeoutMessages()
	return append(all, contents...), err
}

// setTimeouts installs a table from timeoutRules.
func (c *Conn) setTimeouts(t table) error {
	all, err := c.timeoutUpdate(t)
	if err != nil || len(all) == 0 {
		return err
	}
	if err := c.transact(all...); err != nil {
		return fmt.Errorf("failed to write table %s: %w", t.name, err)
	}
	return nil
}

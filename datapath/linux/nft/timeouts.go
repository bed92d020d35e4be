package nft

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

var (
	hostTimeoutsTable     = inet(tableName + "-timeouts")
	balancerTimeoutsTable = inet(balancerTable.name + "-timeouts")
)

// timeoutRules returns a table that applies conntrack.HalfClosedSeconds to the matching connections, in a
// namespace whose sysctls are not heddle's. The kernel copies the other timeouts from the sysctls
// when the table is written. As nft would print it, for one family:
//
//	table inet heddle-timeouts {
//		ct timeout half-closed4 { protocol tcp; l3proto ip; policy = { close_wait : 5d } }
//		chain postrouting { type nat hook postrouting priority -199
//			MATCH meta nfproto ipv4 ct timeout set "half-closed4"
//		}
//	}
//
// The chain translates nothing. It has the type nat so that only the first packet of a connection
// passes it, and the lowest priority of that type because a translation skips the later chains.
//
// It is a table of its own because open connections lose the timeout when it is replaced. An update
// keeps the objects, so another timeout needs another name.
func timeoutRules(id tableID, matches ...[]expr.Any) *table {
	ch := natChain("postrouting", nftables.ChainHookPostrouting, *nftables.ChainPriorityConntrack+1)
	for _, match := range matches {
		for _, f := range families {
			ch.rules = append(ch.rules, slices.Concat(match, familyIs(f.proto),
				[]expr.Any{&expr.Objref{Type: int(nftables.ObjTypeCtTimeout), Name: f.timeoutObject()}}))
		}
	}

	t := newTable(id)
	t.chains = []chain{ch}
	for _, f := range families {
		t.objects = append(t.objects, object{
			kind: uint32(nftables.ObjTypeCtTimeout), name: f.timeoutObject(), data: f.addHalfClosedTimeout,
		})
	}
	return t
}

// hostTimeouts returns the table for the connections that pass through an uplink.
func hostTimeouts(uplinks string) *table {
	return timeoutRules(hostTimeoutsTable, linkIs(expr.MetaKeyIIFNAME, uplinks), linkIs(expr.MetaKeyOIFNAME, uplinks))
}

// balancerTimeouts returns the table for the connections that a Balancer translates.
func balancerTimeouts() *table { return timeoutRules(balancerTimeoutsTable, isDNAT) }

func (o object) isTimeout() bool { return o.kind == uint32(nftables.ObjTypeCtTimeout) }

func (f inetFamily) timeoutObject() string { return "half-closed" + f.suffix }

func (f inetFamily) addHalfClosedTimeout(m *netlink.Message) {
	const closeWait = 5 // CTA_TIMEOUT_TCP_CLOSE_WAIT
	m.Bytes(expr.NFTA_CT_TIMEOUT_L3PROTO, bigEndian(uint16(f.proto)))
	m.U8(expr.NFTA_CT_TIMEOUT_L4PROTO, unix.IPPROTO_TCP)
	m.Nest(expr.NFTA_CT_TIMEOUT_DATA|unix.NLA_F_NESTED, func() { m.BE32(closeWait, conntrack.HalfClosedSeconds) })
}

// balancerTimeoutUpdate returns the messages that install balancerTimeouts, for the transaction that
// creates a balancer. There are none if it is up to date, or if the kernel does not support it.
func (c *Conn) balancerTimeoutUpdate() ([]*netlink.Message, error) {
	if !HasTimeoutPolicies() {
		return nil, nil
	}

	t := balancerTimeouts()
	if err := t.encode(); err != nil {
		return nil, err
	}
	prev, err := c.readTable(t.tableID)
	switch {
	case err != nil || t.equal(prev):
		return nil, err
	case prev.foreign:
		return nil, foreignError(t.tableID)
	}
	return t.replacement(prev), nil
}

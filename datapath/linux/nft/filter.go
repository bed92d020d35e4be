package nft

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// The VTEP allowlist of an underlay, either the host's or the tunnel namespace, as nft would print
// it:
//
//	table inet heddle {
//		counter denied { }
//		counter forged { }
//		set members4 { type ipv4_addr . ipv4_addr }
//		set members6 { type ipv6_addr . ipv4_addr }
//		chain judge {
//			meta nfproto ipv4 ip saddr . @th,96,32 @members4 accept
//			meta nfproto ipv6 ip6 saddr . @th,96,32 @members6 accept
//			counter name "denied" drop
//		}
//		chain leave {
//			meta skuid >= 0 meta priority != 8 counter name "forged" drop
//			notrack
//		}
//		chain prerouting { type filter hook prerouting priority raw;  OURS notrack }
//		chain input      { type filter hook input priority raw;       OURS goto judge }
//		chain output     { type filter hook output priority raw;      OURS goto leave }
//	}
//
// where OURS is: meta l4proto udp, th dport PORT, @th,96,32 & -(MINVNI << 8) != 0. Packets are
// checked in the input hook, after reassembly, because a first fragment that is too short to hold
// the VNI would otherwise pass. This also leaves alone the packets that the host forwards.
//
// The leave chain stops local processes from sending VXLAN. Their packets have a socket owner. The
// kernel's own VXLAN packets have none, because a workload's socket is in another namespace, unless
// the host itself is the workload (see hostPriority).
//
// The VNI is loaded together with the reserved byte after it, which Linux requires to be 0, and is
// compared with a mask. Four aligned bytes and a mask use nftables' fast paths; three bytes or an
// ordered comparison would cost 2.5% of the packet rate. The sets declare the VNI as an IPv4
// address, the only four-byte type in network byte order. With a type of unspecified length, such
// as integer, nft aborts when it lists the host's rules.
const (
	tableName          = "heddle"
	unknownVTEPCounter = "denied"
	spoofedCounter     = "forged"
	setComment         = "heddle"
	vniOffset          = 12 // from the UDP header; after the VXLAN flags and a reserved field
	vniBytes           = 4  // including the reserved byte after it
	maxComment         = 128
	inboundChain       = "judge"
	outboundChain      = "leave"
	registerKey        = 1
)

// filterRuleset is the table for one port and VNI range.
type filterRuleset struct {
	table  *nftables.Table
	sets   [2]*nftables.Set // IPv4, IPv6
	chains []*nftables.Chain
	rules  []*nftables.Rule
}

func newFilterRuleset(port uint16, minVNI uint32) filterRuleset {
	r := filterRuleset{table: &nftables.Table{Name: tableName, Family: nftables.TableFamilyINet}}
	for i, ip := range []nftables.SetDatatype{nftables.TypeIPAddr, nftables.TypeIP6Addr} {
		r.sets[i] = &nftables.Set{
			Table: r.table, Name: []string{"members4", "members6"}[i], Concatenation: true,
			Comment:      setComment,
			KeyType:      nftables.MustConcatSetType(ip, nftables.TypeIPAddr),
			KeyByteOrder: binaryutil.BigEndian,
		}
	}
	base := func(name string, hook *nftables.ChainHook) *nftables.Chain {
		return &nftables.Chain{
			Name: name, Table: r.table, Type: nftables.ChainTypeFilter, Hooknum: hook,
			Priority: nftables.ChainPriorityRaw,
		}
	}
	inbound, outbound := &nftables.Chain{Name: inboundChain, Table: r.table},
		&nftables.Chain{Name: outboundChain, Table: r.table}
	pre, in, out := base("prerouting", nftables.ChainHookPrerouting),
		base("input", nftables.ChainHookInput), base("output", nftables.ChainHookOutput)
	r.chains = []*nftables.Chain{inbound, outbound, pre, in, out}
	ours := func() []expr.Any { return matchVXLAN(port, minVNI) }
	for i, rule := range []struct {
		chain *nftables.Chain
		exprs []expr.Any
	}{
		{inbound, acceptAllowed(unix.NFPROTO_IPV4, 12, 4, registerKey+8, r.sets[0])},
		{inbound, acceptAllowed(unix.NFPROTO_IPV6, 8, 16, registerKey+1, r.sets[1])},
		{inbound, dropAs(unknownVTEPCounter)},
		{outbound, append([]expr.Any{
			&expr.Meta{Key: expr.MetaKeySKUID, Register: registerKey},
			&expr.Cmp{Op: expr.CmpOpGte, Register: registerKey, Data: make([]byte, 4)},
			&expr.Meta{Key: expr.MetaKeyPRIORITY, Register: registerKey},
			&expr.Cmp{
				Op: expr.CmpOpNeq, Register: registerKey, Data: binary.NativeEndian.AppendUint32(
					nil, hostPriority),
			},
		}, dropAs(spoofedCounter)...)},
		{outbound, []expr.Any{&expr.Notrack{}}},
		{pre, append(ours(), &expr.Notrack{})},
		{in, append(ours(), &expr.Verdict{Kind: expr.VerdictGoto, Chain: inboundChain})},
		{out, append(ours(), &expr.Verdict{Kind: expr.VerdictGoto, Chain: outboundChain})},
	} {
		// The 2 forces a rewrite of tables from builds whose sets nft cannot list.
		comment := fmt.Sprintf("heddle port %d vni %d- 2 rule %d", port, minVNI, i)
		r.rules = append(r.rules, &nftables.Rule{
			Table: r.table, Chain: rule.chain, Exprs: rule.exprs,
			UserData: userdata.AppendString(nil, userdata.TypeComment, comment),
		})
	}
	return r
}

func dropAs(counter string) []expr.Any {
	return []expr.Any{
		&expr.Objref{Type: int(nftables.ObjTypeCounter), Name: counter},
		&expr.Verdict{Kind: expr.VerdictDrop},
	}
}

// matchVXLAN matches VXLAN packets to port with a VNI of at least minVNI, which must be a power of
// two.
func matchVXLAN(port uint16, minVNI uint32) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: registerKey},
		&expr.Cmp{Op: expr.CmpOpEq, Register: registerKey, Data: []byte{unix.IPPROTO_UDP}},
		&expr.Payload{
			DestRegister: registerKey, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2,
		},
		&expr.Cmp{
			Op: expr.CmpOpEq, Register: registerKey, Data: binary.BigEndian.AppendUint16(nil, port),
		},
		&expr.Payload{
			DestRegister: registerKey, Base: expr.PayloadBaseTransportHeader, Offset: vniOffset,
			Len: vniBytes,
		},
		&expr.Bitwise{
			SourceRegister: registerKey, DestRegister: registerKey, Len: vniBytes,
			Mask: binary.BigEndian.AppendUint32(nil, -(minVNI << 8)), Xor: make([]byte, vniBytes),
		},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: registerKey, Data: make([]byte, vniBytes)},
	}
}

// acceptAllowed accepts a packet whose source address and VNI are in set. The VNI is loaded into the
// register after the address.
func acceptAllowed(proto byte, offset, length, vniRegister uint32, set *nftables.Set) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: registerKey},
		&expr.Cmp{Op: expr.CmpOpEq, Register: registerKey, Data: []byte{proto}},
		&expr.Payload{
			DestRegister: registerKey, Base: expr.PayloadBaseNetworkHeader, Offset: offset,
			Len: length,
		},
		&expr.Payload{
			DestRegister: vniRegister, Base: expr.PayloadBaseTransportHeader, Offset: vniOffset,
			Len: vniBytes,
		},
		&expr.Lookup{SourceRegister: registerKey, SetName: set.Name, SetID: set.ID},
		&expr.Verdict{Kind: expr.VerdictAccept},
	}
}

// allowlistElements encodes the allowlist entries of one family: the address, the 24-bit VNI and a reserved
// byte.
func allowlistElements(allowed []datapath.Allow, v4 bool) []nftables.SetElement {
	var out []nftables.SetElement
	for _, a := range allowed {
		if a.Source.Is4() == v4 {
			key := append(a.Source.AsSlice(), byte(a.VNI>>16), byte(a.VNI>>8), byte(a.VNI), 0)
			out = append(out, nftables.SetElement{Key: key})
		}
	}
	return out
}

func parseElement(key []byte) (datapath.Allow, bool) {
	if len(key) < 8 {
		return datapath.Allow{}, false
	}
	n := len(key) - 4
	a, ok := netip.AddrFromSlice(key[:n])
	return datapath.Allow{Source: a, VNI: binary.BigEndian.Uint32(key[n:]) >> 8}, ok
}

// SetFilter atomically replaces the VTEP allowlist of a namespace.
func (t *Tables) SetFilter(ns *os.File, f datapath.Filter) error {
	return t.In(ns, func(c *nftables.Conn) error {
		r := newFilterRuleset(f.Port, f.MinVNI)
		if _, err := findTable(c, r); err != nil {
			return err
		}
		c.AddTable(r.table)
		c.DelTable(r.table)
		c.AddTable(r.table)
		for _, name := range []string{unknownVTEPCounter, spoofedCounter} {
			c.AddObj(&nftables.CounterObj{Table: r.table, Name: name})
		}
		for i, set := range r.sets {
			if err := c.AddSet(set, nil); err != nil {
				return fmt.Errorf("failed to add set %s: %w", set.Name, err)
			}
			if e := allowlistElements(f.Allowed, i == 0); len(e) > 0 {
				if err := c.SetAddElements(set, e); err != nil {
					return fmt.Errorf("failed to add elements to set %s: %w", set.Name, err)
				}
			}
		}
		for _, chain := range r.chains {
			c.AddChain(chain)
		}
		for _, rule := range r.rules {
			c.AddRule(rule)
		}
		return explainUnsupported(c.Flush())
	})
}

func explainUnsupported(err error) error {
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EPROTONOSUPPORT) ||
		errors.Is(err, unix.EAFNOSUPPORT) {
		return datapath.Errorf(datapath.Unsupported,
			"the kernel lacks nftables support for the inet family or notrack: %w; load the modules nf_tables, nft_ct and nf_conntrack", err)
	}
	return err
}

// findTable reports whether the allowlist's table exists. It fails if a table of that name is not
// heddle's.
func findTable(c *nftables.Conn, r filterRuleset) (bool, error) {
	tables, err := c.ListTablesOfFamily(nftables.TableFamilyINet)
	if err != nil {
		return false, explainUnsupported(fmt.Errorf("failed to list tables: %w", err))
	}
	for _, t := range tables {
		if t.Name != tableName {
			continue
		}
		sets, err := c.GetSets(r.table)
		if err != nil {
			return false, fmt.Errorf("failed to list sets: %w", err)
		}
		for _, s := range sets {
			if s.Comment == setComment {
				return true, nil
			}
		}
		return false, datapath.Errorf(datapath.Foreign,
			"nftables table `inet %s` was not created by heddle; rename it, or remove it with `nft delete table inet %s`", tableName, tableName)
	}
	return false, nil
}

// DelFilter deletes the VTEP allowlist of a namespace.
func (t *Tables) DelFilter(ns *os.File) error {
	return t.In(ns, func(c *nftables.Conn) error {
		r := newFilterRuleset(0, 0)
		if exists, err := findTable(c, r); err != nil || !exists {
			return err
		}
		c.DelTable(r.table)
		return ignoreNotFound(c.Flush())
	})
}

// Allow atomically adds entries to the VTEP allowlist of a namespace, or removes them.
func (t *Tables) Allow(ns *os.File, f datapath.Filter, add bool) error {
	return t.In(ns, func(c *nftables.Conn) error {
		change := c.SetDeleteElements
		if add {
			change = c.SetAddElements
		}
		for i, set := range newFilterRuleset(0, 0).sets {
			if e := allowlistElements(f.Allowed, i == 0); len(e) > 0 {
				if err := change(set, e); err != nil {
					return err
				}
			}
		}
		return c.Flush()
	})
}

// Filter reads the VTEP allowlist of a namespace, if it has one. If its chains or rules have been
// altered, the result has port 0, so that it is rewritten.
func (t *Tables) Filter(ns *os.File) (f datapath.FilterState, exists bool, err error) {
	f.Allowed = map[datapath.Allow]bool{}
	err = t.In(ns, func(c *nftables.Conn) (err error) {
		exists, err = findTable(c, newFilterRuleset(0, 0))
		if !exists || err != nil {
			if fault := datapath.FaultOf(err); fault == datapath.Foreign ||
				fault == datapath.Unsupported {
				err = nil // SetFilter reports it
			}
			return err
		}
		comments, err := readComments(c)
		if err != nil {
			return err
		}
		var port uint16
		var min uint32
		if len(comments) > 0 {
			fmt.Sscanf(comments[0], "heddle port %d vni %d-", &port, &min)
		}
		want := newFilterRuleset(port, min)
		if len(comments) == len(want.rules) {
			f.Port, f.MinVNI = port, min
		}
		for i := 0; i < len(comments) && f.Port != 0; i++ {
			if w, _ := userdata.GetString(want.rules[i].UserData,
				userdata.TypeComment); w != comments[i] {
				f.Port, f.MinVNI = 0, 0
			}
		}
		for _, set := range want.sets {
			e, err := c.GetSetElements(set)
			if err != nil {
				f.Port = 0
				continue
			}
			for _, e := range e {
				if a, ok := parseElement(e.Key); ok {
					f.Allowed[a] = true
				}
			}
		}
		return nil
	})
	return f, exists, err
}

// readComments returns the comments of all rules, in the order in which heddle writes them, or nil
// if the chains are not as expected. The comments identify heddle's rules, because a replaced rule
// loses its comment.
func readComments(c *nftables.Conn) ([]string, error) {
	want := newFilterRuleset(0, 0)
	chains, err := c.ListChainsOfTableFamily(nftables.TableFamilyINet)
	if err != nil {
		return nil, fmt.Errorf("failed to list chains: %w", err)
	}
	exists := map[string]*nftables.Chain{}
	for _, ch := range chains {
		if ch.Table.Name == tableName {
			exists[ch.Name] = ch
		}
	}
	if len(exists) != len(want.chains) {
		return nil, nil
	}
	var out []string
	for _, w := range want.chains {
		ch := exists[w.Name]
		if ch == nil || w.Hooknum != nil && (ch.Hooknum == nil || *ch.Hooknum != *w.Hooknum ||
			ch.Priority == nil || *ch.Priority != *w.Priority) {
			return nil, nil
		}
		rules, err := c.GetRules(want.table, w)
		if err != nil {
			return nil, fmt.Errorf("failed to list rules: %w", err)
		}
		for _, r := range rules {
			comment, _ := userdata.GetString(r.UserData, userdata.TypeComment)
			out = append(out, comment)
		}
	}
	return out, nil
}

// Denied returns how many VXLAN packets the allowlists of the host and the given underlays have
// dropped since their tables were created: those received from unknown VTEPs, and those that local
// processes tried to send.
func (t *Tables) Denied(underlays ...datapath.NS) (received, sent uint64, err error) {
	add := func(c *nftables.Conn) error {
		r := newFilterRuleset(0, 0)
		if exists, err := findTable(c, r); err != nil || !exists {
			return err
		}
		for name, n := range map[string]*uint64{unknownVTEPCounter: &received, spoofedCounter: &sent} {
			o, err := c.GetObject(&nftables.CounterObj{Table: r.table, Name: name})
			if err != nil {
				return fmt.Errorf("failed to read counter %s: %w", name, err)
			}
			if counter, ok := o.(*nftables.CounterObj); ok {
				*n += counter.Packets
			}
		}
		return nil
	}
	if err := t.In(nil, add); err != nil {
		return 0, 0, err
	}
	for _, ns := range underlays {
		f, err := t.namespaces.Open(ns)
		if datapath.FaultOf(err) == datapath.NoNamespace {
			continue
		}
		if err == nil {
			err = t.In(f, add)
			f.Close()
		}
		if err != nil {
			return received, sent, fmt.Errorf("in namespace %s: %w", ns, err)
		}
	}
	return received, sent, nil
}

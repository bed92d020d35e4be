package nft

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Published ports use two tables, one for the ports of workloads and one for those of services. As
// nft would print one on the host:
//
//	table inet heddle-publish {
//		chain ports {
//			dnat ip to ip daddr . meta l4proto . th dport
//				map { ADDR . tcp . 8080 : 169.254.128.1 . 8080 }
//			fib daddr type local meta l4proto udp th dport 30000-39999 dnat ip to 169.254.128.1
//			fib daddr type local dnat ip to meta l4proto . th dport
//				map { tcp . 8081 : 169.254.128.1 . 8081 }
//			# … and the same for ip6
//		}
//		chain prerouting { type nat hook prerouting priority dstnat - 1;  jump ports }
//		chain output { type nat hook output priority dstnat - 1;  jump ports }
//	}
//
// and in an overlay's namespace:
//
//	table inet heddle-publish {
//		chain ports {
//			dnat ip to ip daddr . meta l4proto . th dport
//				map { 169.254.128.1 . tcp . 8080 : 10.20.0.7 . 80 }
//			ip daddr 169.254.128.1 meta l4proto tcp th dport 8081 dnat ip to numgen random mod 2
//				map { 0 : 10.20.0.7 . 80, 1 : 10.20.0.8 . 80 }
//			…
//		}
//		chain prerouting { type nat hook prerouting priority dstnat - 1
//			iifname "uplink" jump ports
//		}
//		chain sources { oifname != "uplink" snat ip to ip daddr map { 10.20.0.7 : 10.20.0.1 } }
//		chain postrouting { type nat hook postrouting priority srcnat - 1
//			ip saddr LOCAL goto sources
//			meta l4proto tcp ct original proto-dst 8081 goto sources  # a port with SNAT
//			oifname "vxlan0" ct status dnat accept                    # source IP preserved
//			goto sources
//		}
//	}
//
// Service ports on which a host process listens return from the chain before these rules.
//
// All maps are anonymous, so that they cannot be changed without their rules. Only the first packet
// of a flow traverses the rules.
const (
	workloadsTable = tableName + "-publish"
	servicesTable  = tableName + "-ingress"
	portsChain     = "ports"
	sourcesChain   = "sources"
	localAddress   = unix.RTN_LOCAL
)

// publishedPortsTables returns the tables for the ports of workloads and of services. A table
// without chains should not exist.
func publishedPortsTables(e datapath.PublishedPorts) [2]table {
	is := e.State()
	return [2]table{
		portForwardTable(e, workloadsTable, is.Workloads, e.Workloads, -1),
		portForwardTable(e, servicesTable, is.Services, e.Services, 0),
	}
}

// portForwardTable builds one table. order is added to its chain priorities, so the table with the
// lower order takes precedence.
func portForwardTable(
	e datapath.PublishedPorts, name, digest string, p datapath.PortForwards,
	order nftables.ChainPriority,
) table {
	w := portForwardWriter{t: table{name: name}}
	if digest == "" {
		return w.t
	}
	at := func(name string, hook *nftables.ChainHook, priority *nftables.ChainPriority,
		rules ...[]expr.Any,
	) {
		w.t.chains = append(w.t.chains, chain{
			name: name, kind: nftables.ChainTypeNAT, hook: hook, priority: *priority + order,
			rules: rules,
		})
	}
	w.t.chains = append(w.t.chains,
		chain{name: portsChain, rules: append(w.kept(p.Kept), w.ports(p.Ports)...)})
	jump := []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: portsChain}}
	if e.From == "" {
		at("prerouting", nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest, jump)
		at("output", nftables.ChainHookOutput, nftables.ChainPriorityNATDest, jump)
	} else {
		at("prerouting", nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest,
			append(linkIs(expr.MetaKeyIIFNAME, WholeName(e.From)), jump...))
	}
	if len(p.Sources) > 0 {
		w.t.chains = append(w.t.chains,
			chain{name: sourcesChain, rules: w.sources(e.From, p.Sources)})
		at("postrouting", nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource,
			snatSelectors(e.Callers, p.Ports)...)
	}
	w.allowFrom(p.Ports)
	return w.finish(digest)
}

// finish returns the table, with the comment text that installedDigest parses.
func (w *portForwardWriter) finish(digest string) table {
	rules := 0
	for _, ch := range w.t.chains {
		rules += len(ch.rules)
	}
	w.t.text = fmt.Sprintf("entrance %s of %d", digest, rules)
	return w.t
}

// portForwardWriter builds a table and its anonymous maps.
type portForwardWriter struct{ t table }

func (f inetFamily) is4() bool { return f.proto == unix.NFPROTO_IPV4 }

// address returns the data type of the family's addresses.
func (f inetFamily) address() nftables.SetDatatype {
	if f.is4() {
		return nftables.TypeIPAddr
	}
	return nftables.TypeIP6Addr
}

// ports returns the DNAT rules. Single ports on a specific address come first.
func (w *portForwardWriter) ports(ports []datapath.PortForward) (rules [][]expr.Any) {
	for _, f := range families {
		var exact, any []nftables.SetElement
		var more [][]expr.Any
		for _, p := range ports {
			to := activeBackends(p, f.is4())
			if len(to) == 0 || p.At.IsValid() && p.At.Is4() != f.is4() {
				continue
			}
			key := be([]byte{protoNumber(p.Proto), 0, 0, 0}, p.Port, uint16(0))
			named := p.At.IsValid() && !p.At.IsUnspecified()
			switch {
			case p.Count > 1:
				more = append(more, w.ranged(f, p, to))
			case len(to) == 1 && named:
				exact = append(exact, nftables.SetElement{
					Key: append(p.At.AsSlice(), key...), Val: target(to[0]),
				})
			case len(to) == 1:
				any = append(any, nftables.SetElement{Key: key, Val: target(to[0])})
			default:
				more = append(more, w.balanced(f, p, to))
			}
		}
		here, to := proto(f.proto), nftables.MustConcatSetType(f.address(),
			nftables.TypeInetService)
		nat := &expr.NAT{
			Type: expr.NATTypeDestNAT, Family: uint32(f.proto), RegAddrMin: 1, RegProtoMin: f.next,
			Specified: true,
		}
		if len(exact) > 0 {
			rules = append(rules, slices.Concat(here, f.addressed(),
				[]expr.Any{w.lookup(f.addressedKey(), to, exact), nat}))
		}
		rules = append(rules, more...)
		if len(any) > 0 {
			rules = append(rules, slices.Concat(here, toLocalAddress(), protoPort(firstRegister),
				[]expr.Any{w.lookup(protoPortKey, to, any), nat}))
		}
	}
	return rules
}

const firstRegister = 8 // the first 4-byte register; register 1 overlaps it and the next three

var protoPortKey = nftables.MustConcatSetType(nftables.TypeInetProto, nftables.TypeInetService)

// protoPort loads a packet's protocol and destination port in the layout of protoPortKey.
func protoPort(register uint32) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: register}, portTo(register + 1),
	}
}

func portTo(register uint32) expr.Any {
	return &expr.Payload{
		DestRegister: register, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2,
	}
}

// addressed loads the destination address into register 1, followed by protoPort.
func (f inetFamily) addressed() []expr.Any {
	address := &expr.Payload{
		DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: f.at, Len: f.bytes,
	}
	return append([]expr.Any{address}, protoPort(f.next)...)
}

func (f inetFamily) addressedKey() nftables.SetDatatype {
	return nftables.MustConcatSetType(f.address(), nftables.TypeInetProto, nftables.TypeInetService)
}

// kept returns the rules that exempt the ports on which local processes listen.
func (w *portForwardWriter) kept(ports []datapath.Port) (rules [][]expr.Any) {
	var anywhere []nftables.SetElement
	at := map[inetFamily][]nftables.SetElement{}
	for _, p := range ports {
		key := be([]byte{protoNumber(p.Proto), 0, 0, 0}, p.Port, uint16(0))
		if !p.At.IsValid() {
			anywhere = append(anywhere, nftables.SetElement{Key: key})
			continue
		}
		f := familyOf(p.At)
		at[f] = append(at[f], nftables.SetElement{Key: append(p.At.AsSlice(), key...)})
	}
	leave := &expr.Verdict{Kind: expr.VerdictReturn}
	if len(anywhere) > 0 {
		rules = append(rules, append(protoPort(firstRegister), w.has(protoPortKey, anywhere),
			leave))
	}
	for _, f := range families {
		if len(at[f]) > 0 {
			rules = append(rules, slices.Concat(proto(f.proto), f.addressed(),
				[]expr.Any{w.has(f.addressedKey(), at[f]), leave}))
		}
	}
	return rules
}

// here matches packets to the address of a port forward.
func (f inetFamily) here(p datapath.PortForward) []expr.Any {
	if p.At.IsValid() && !p.At.IsUnspecified() {
		return is(atNetwork, f.at, p.At.AsSlice())
	}
	return toLocalAddress()
}

// ranged returns the DNAT rule for a port range. nftables cannot add an offset to a port, so a map
// is used if the backends' ports differ from the published ones.
func (w *portForwardWriter) ranged(
	f inetFamily, p datapath.PortForward, to []netip.AddrPort,
) []expr.Any {
	rule := slices.Concat(proto(f.proto), f.here(p), carries(protoNumber(p.Proto)),
		[]expr.Any{portTo(1), among(p.Port, p.Count)})
	if len(to) == 1 {
		rule = append(rule, &expr.Immediate{Register: 1, Data: to[0].Addr().AsSlice()})
	} else {
		elements := make([]nftables.SetElement, len(to))
		for i, b := range to {
			elements[i] = nftables.SetElement{
				Key: binary.NativeEndian.AppendUint32(nil, uint32(i)), Val: b.Addr().AsSlice(),
			}
		}
		rule = append(rule, f.pickBackend(p, len(to))...)
		rule = append(rule, w.lookup(nftables.TypeInteger, f.address(), elements))
	}
	nat := &expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(f.proto), RegAddrMin: 1}
	if to[0].Port() != p.Port {
		elements := make([]nftables.SetElement, p.Count)
		for i := range elements {
			elements[i] = nftables.SetElement{
				Key: be(p.Port + uint16(i)), Val: be(to[0].Port() + uint16(i)),
			}
		}
		ports := w.lookup(nftables.TypeInetService, nftables.TypeInetService, elements)
		ports.SourceRegister, ports.DestRegister = f.next, f.next
		rule = append(rule, portTo(f.next), ports)
		nat.RegProtoMin, nat.Specified = f.next, true
	}
	return append(rule, nat)
}

// balanced returns the DNAT rule for a port with several backends.
func (w *portForwardWriter) balanced(
	f inetFamily, p datapath.PortForward, to []netip.AddrPort,
) []expr.Any {
	elements := make([]nftables.SetElement, len(to))
	for i, b := range to {
		elements[i] = nftables.SetElement{
			Key: binary.NativeEndian.AppendUint32(nil, uint32(i)), Val: target(b),
		}
	}
	return slices.Concat(proto(f.proto), f.here(p), carries(protoNumber(p.Proto)),
		is(atTransport, 2, be(p.Port)), f.pickBackend(p, len(to)), []expr.Any{
			w.lookup(nftables.TypeInteger, nftables.MustConcatSetType(f.address(),
				nftables.TypeInetService), elements),
			&expr.NAT{
				Type: expr.NATTypeDestNAT, Family: uint32(f.proto), RegAddrMin: 1,
				RegProtoMin: f.next,
				Specified:   true,
			},
		})
}

// snatSelectors returns the rules that send a flow to the SNAT chain unless its source IP is
// preserved.
func snatSelectors(c datapath.Callers, ports []datapath.PortForward) (rules [][]expr.Any) {
	hide := &expr.Verdict{Kind: expr.VerdictGoto, Chain: sourcesChain}
	if c.Device == "" {
		return [][]expr.Any{{hide}}
	}
	for _, p := range c.Local {
		rules = append(rules, append(from(p), hide))
	}
	for _, p := range ports {
		if p.Hides {
			called := &expr.Ct{Key: expr.CtKeyPROTODST, Register: 1, Direction: expr.CtDirOriginal}
			rules = append(rules, slices.Concat(proto(familyOf(p.At).proto),
				carries(protoNumber(p.Proto)), []expr.Any{called, among(p.Port, p.Count), hide}))
		}
	}
	return append(rules, slices.Concat(linkIs(expr.MetaKeyOIFNAME, WholeName(c.Device)), published,
		verdict(expr.VerdictAccept)), []expr.Any{hide})
}

// among matches if the port in register 1 is in a range. A count of 0 means one port.
func among(first, count uint16) expr.Any {
	return &expr.Range{
		Op: expr.CmpOpEq, Register: 1, FromData: be(first), ToData: be(first + max(1, count) - 1),
	}
}

// sources returns the SNAT rules.
func (w *portForwardWriter) sources(uplink string, sources []datapath.Source) (rules [][]expr.Any) {
	inward := linkBegins(expr.MetaKeyOIFNAME, WholeName(uplink), expr.CmpOpNeq)
	for _, f := range families {
		var elements []nftables.SetElement
		for _, s := range sources {
			if s.Of.Is4() == f.is4() {
				elements = append(elements, nftables.SetElement{
					Key: s.Of.AsSlice(), Val: s.As.AsSlice(),
				})
			}
		}
		if len(elements) > 0 {
			rules = append(rules, slices.Concat(inward, proto(f.proto), []expr.Any{
				&expr.Payload{
					DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: f.at,
					Len: f.bytes,
				},
				w.lookup(f.address(), f.address(), elements),
				&expr.NAT{Type: expr.NATTypeSourceNAT, Family: uint32(f.proto), RegAddrMin: 1},
			}))
		}
	}
	return rules
}

// lookup adds an anonymous map, and returns an expression that replaces the key in register 1 with
// its value.
func (w *portForwardWriter) lookup(
	key, data nftables.SetDatatype, elements []nftables.SetElement,
) *expr.Lookup {
	look := w.has(key, elements)
	set := w.t.sets[len(w.t.sets)-1].set
	set.Name, set.IsMap, set.DataType = "__map%d", true, data
	look.SetName, look.DestRegister, look.IsDestRegSet = set.Name, 1, true
	return look
}

// has adds an anonymous set, and returns an expression that matches if register 1 is in it.
func (w *portForwardWriter) has(
	key nftables.SetDatatype, elements []nftables.SetElement,
) *expr.Lookup {
	set := &nftables.Set{
		ID: uint32(len(w.t.sets) + 1), Name: "__set%d", Anonymous: true, Constant: true,
		KeyType: key, Concatenation: len(nftables.ConcatSetTypeElements(key)) > 1,
		KeyByteOrder: binaryutil.BigEndian,
	}
	w.t.sets = append(w.t.sets, tableSet{set, elements})
	return &expr.Lookup{SourceRegister: 1, SetID: set.ID, SetName: set.Name}
}

// toLocalAddress matches packets to a local address.
func toLocalAddress() []expr.Any {
	return []expr.Any{
		&expr.Fib{Register: 1, ResultADDRTYPE: true, FlagDADDR: true},
		&expr.Cmp{
			Op: expr.CmpOpEq, Register: 1, Data: binary.NativeEndian.AppendUint32(
				nil, localAddress),
		},
	}
}

// activeBackends returns the backends of one family from which pickBackend chooses for a new flow.
func activeBackends(p datapath.PortForward, v4 bool) []netip.AddrPort {
	to := slices.DeleteFunc(slices.Clone(p.To), func(b datapath.Backend) bool {
		return b.Leaves || b.At.Addr().Is4() != v4
	})
	if p.ByClient && len(to) > 1 {
		return datapath.AffinityList(to)
	}
	return datapath.Weighted(to)
}

// pickBackend loads a number below n into register 1, either at random or by hashing the client's
// address.
func (f inetFamily) pickBackend(p datapath.PortForward, n int) []expr.Any {
	if !p.ByClient {
		return []expr.Any{&expr.Numgen{Register: 1, Modulus: uint32(n), Type: unix.NFT_NG_RANDOM}}
	}
	const seed = 0x68656464 // the same on all nodes
	return []expr.Any{f.source(), &expr.Hash{
		SourceRegister: 1, DestRegister: 1, Length: f.bytes, Modulus: uint32(n), Seed: seed,
		Type: expr.HashTypeJenkins,
	}}
}

// SetPublishedPorts writes the tables that op selects, or deletes them if they have no ports.
func (t *Tables) SetPublishedPorts(ns *os.File, op datapath.SetPublishedPorts) error {
	return t.In(ns, func(c *nftables.Conn) error {
		tables := publishedPortsTables(op.PublishedPorts)
		for i, write := range []bool{op.Workload, op.Service} {
			switch {
			case !write:
			case len(tables[i].chains) == 0:
				if err := tables[i].remove(c); err != nil {
					return err
				}
			default:
				if err := tables[i].write(c); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// SetPublishedPorts is like Tables.SetPublishedPorts, but for a network's namespace, whose tables
// change with every backend. It also updates the table for ingress nodes.
func (c *Conn) SetPublishedPorts(op datapath.SetPublishedPorts) error {
	have, err := c.installedDigest(callersTable)
	if want := op.State().Callers; err == nil && have != want {
		err = c.replace(callersRules(op.PublishedPorts, want))
	}
	tables := publishedPortsTables(op.PublishedPorts)
	for i, write := range []bool{op.Workload, op.Service} {
		if write && err == nil {
			err = c.replace(tables[i])
		}
	}
	return err
}

// DeleteStaleFlows deletes the conntrack entries that no longer match the published ports. Listing
// flows takes milliseconds, so it is skipped if ports were only added.
func (c *Conn) DeleteStaleFlows(e datapath.PublishedPorts) (err error) {
	if c.flowsMatch == nil || !e.OnlyAdds(*c.flowsMatch) {
		err = conntrack.Delete(c.Conn, e.NS, func(f conntrack.Flow) bool { return isStale(f, e) })
	}
	if c.flowsMatch = &e; err != nil {
		c.flowsMatch = nil
	}
	return err
}

// isStale reports whether a flow's conntrack entry must be deleted: either no port forward leads to
// its backend any more, or it is a UDP flow from before the port was published. The next packet
// starts a new flow. For TCP, that gets the client a reset instead of a timeout.
func isStale(f conntrack.Flow, e datapath.PublishedPorts) bool {
	within := func(a netip.Addr) bool {
		return slices.ContainsFunc(e.Within, func(p netip.Prefix) bool { return p.Contains(a) })
	}
	to := netip.AddrPortFrom(f.Front.Addr, f.Front.Port)
	leads := e.BackendsFor(f.Front.Proto, to)
	switch {
	case within(f.Backend.Addr()) && !within(to.Addr()): // translated
		if e.Partial && len(leads) == 0 {
			return false
		}
		return !slices.ContainsFunc(leads, func(b datapath.Backend) bool {
			return b.At == f.Backend
		})
	case f.Backend == to && f.Answers == f.From: // not translated
		return f.Front.Proto == "udp" && !e.Keeps(f.Front.Proto, to) &&
			slices.ContainsFunc(leads, func(b datapath.Backend) bool {
				return !b.Leaves && b.At.Addr().Is4() == to.Addr().Is4()
			})
	}
	return false
}

// PublishedPorts returns the digests of the namespace's installed tables.
func (c *Conn) PublishedPorts() (is datapath.PublishedPortsState, err error) {
	if is.Workloads, err = c.installedDigest(workloadsTable); err == nil {
		is.Services, err = c.installedDigest(servicesTable)
	}
	if err == nil {
		is.Callers, err = c.installedDigest(callersTable)
	}
	return is, err
}

// installedDigest returns the digest in a table's rule comments. It returns "" if the table does
// not exist, and datapath.Altered if rules were added or removed.
func (c *Conn) installedDigest(name string) (digest string, err error) {
	inet := func(typ uint16) *netlink.Message { return table{name: name}.message(typ, 0) }
	if err := c.Get(inet(unix.NFT_MSG_GETTABLE), func([]byte) {}); err != nil {
		if errors.Is(err, unix.ENOENT) {
			return "", nil
		}
		return "", explainNFT(fmt.Errorf("failed to look up table %s: %w", name, err))
	}
	var comments []string
	err = c.Dump(inet(unix.NFT_MSG_GETRULE), func() { comments = comments[:0] }, func(b []byte) {
		if len(b) > netlink.NetfilterSize && netlink.Text(
			netlink.Attribute(b[netlink.NetfilterSize:], unix.NFTA_RULE_TABLE)) == name {
			comment, _ := userdata.GetString(
				netlink.Attribute(b[netlink.NetfilterSize:], unix.NFTA_RULE_USERDATA),
				userdata.TypeComment)
			comments = append(comments, comment)
		}
	})
	if err != nil {
		return "", fmt.Errorf("failed to list the rules of table %s: %w", name, err)
	}
	for i, comment := range comments {
		var d string
		var of, chain, rule int
		if n, _ := fmt.Sscanf(comment, "heddle entrance %s of %d %d.%d", &d, &of, &chain,
			&rule); n != 4 || i > 0 && d != digest || of != len(comments) {
			return datapath.Altered, nil
		}
		digest = d
	}
	return cmp.Or(digest, datapath.Altered), nil
}

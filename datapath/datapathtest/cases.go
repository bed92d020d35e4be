package datapathtest

import (
	"context"
	"net/netip"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// Env is a kernel under test, with methods that simulate other software.
type Env interface {
	Read(ctx context.Context, want *datapath.Config) (*datapath.State, error)
	Apply(ctx context.Context, op datapath.Op) error
	ApplyEntries(ctx context.Context, ops []datapath.Op) []error
	CloseForeign()
	Workload(t *testing.T, name string) datapath.NS // creates a namespace that heddle does not own
	EndWorkload(t *testing.T, ns datapath.NS)
	Foreign(t *testing.T, l datapath.LinkKey) // creates a link that heddle does not own
	// Wire creates a host interface that is up and has a carrier, and that heddle does not own.
	Wire(t *testing.T, name string)
}

type step struct {
	name  string
	want  datapath.Config
	drift []datapath.Op    // external changes, applied first
	fault []datapath.Fault // the only failures allowed
	ops   int              // expected number of operations; 0 means any, -1 none
}

// sample returns a network with two local and two remote endpoints.
func sample(a, b datapath.NS) Overlay {
	return Overlay{
		ID: "n1", VNI: MinVNI + 1, Local: netip.MustParseAddr("192.0.2.1"),
		Members: []netip.Addr{netip.MustParseAddr("192.0.2.2"), netip.MustParseAddr("192.0.2.3")},
		Endpoints: []Endpoint{
			{N: 1, NS: a},
			{N: 2, NS: b},
			{N: 3, VTEP: netip.MustParseAddr("192.0.2.2")},
			{N: 4, VTEP: netip.MustParseAddr("192.0.2.3")},
		},
	}
}

// Run runs the conformance tests, each with a new Env. Tests of optional link kinds run only if
// makes returns true for the kind.
func Run(t *testing.T, newEnv func(t *testing.T) Env, makes func(datapath.Kind) bool) {
	cases := map[string]func(t *testing.T, e Env) []step{
		"create and remove": createAndRemove,
		"small changes":     smallChanges,
		"moved underlay":    movedUnderlay,
		"replacements":      replacements,
		"drift":             drift,
		"foreign objects":   foreignObjects,
		"own namespaces":    ownNamespaces,
		"two networks":      twoNetworks,
		"uplinks":           uplinks,
		"published ports":   publishedPorts,
		"encrypted":         encrypted,
		"children":          childLinks,
		"segments":          segments,
	}
	if makes(datapath.VLAN) {
		cases["trunks"] = vlanTrunks
	}
	if makes(datapath.IPvlan) {
		cases["shared MACs"] = sharedMACs
	}

	for name, steps := range cases {
		t.Run(name, func(t *testing.T) {
			e := newEnv(t)
			for _, s := range steps(t, e) {
				s.run(t, e)
			}
		})
	}
}

func (s step) run(t *testing.T, e Env) {
	t.Helper()
	ctx := t.Context()
	for _, op := range s.drift {
		if err := e.Apply(ctx, op); err != nil {
			t.Fatalf("%s: failed to apply drift: %v", s.name, err)
		}
	}
	e.CloseForeign()

	have, err := e.Read(ctx, &s.want)
	if err != nil {
		t.Fatalf("%s: %v", s.name, err)
	}
	ops := datapath.Diff(have, &s.want)
	if s.ops > 0 && len(ops) != s.ops || s.ops < 0 && len(ops) != 0 {
		t.Errorf("%s: %d operations, want %d: %v", s.name, len(ops), max(0, s.ops), ops)
	}

	var faults []datapath.Fault
	failed := map[datapath.Owner]bool{}
	for _, batch := range datapath.Batches(ops) {
		batch = slices.DeleteFunc(slices.Clone(batch), func(op datapath.Op) bool {
			return failed[op.For()]
		})
		apply := e.ApplyEntries
		if len(batch) == 1 {
			apply = func(ctx context.Context, ops []datapath.Op) []error {
				return []error{e.Apply(ctx, ops[0])}
			}
		}
		for i, err := range apply(ctx, batch) {
			if err == nil {
				continue
			}
			if !slices.Contains(s.fault, datapath.FaultOf(err)) {
				t.Errorf("%s: %v", s.name, err)
			}
			t.Logf("%s: fault as expected: %v", s.name, err)
			faults = append(faults, datapath.FaultOf(err))
			failed[batch[i].For()] = true
		}
	}
	e.CloseForeign()

	if !slices.Equal(faults, s.fault) {
		t.Errorf("%s: faults %v, want %v", s.name, faults, s.fault)
	}
	if len(s.fault) == 0 {
		s.check(t, e)
	}
}

// check verifies that the kernel is in the desired state and that Diff is empty.
func (s step) check(t *testing.T, e Env) {
	t.Helper()
	have, err := e.Read(t.Context(), &s.want)
	if err != nil {
		t.Fatalf("%s: %v", s.name, err)
	}
	if got, want := have.String(), StateOf(s.want).String(); got != want {
		t.Errorf("%s: got state\n%swant\n%s", s.name, got, want)
	}
	if ops := datapath.Diff(have, &s.want); len(ops) > 0 {
		t.Errorf("%s: operations remain: %v", s.name, ops)
	}
}

// StateOf returns the state of a kernel to which c has been applied.
func StateOf(c datapath.Config) *datapath.State {
	s := datapath.NewState()
	for _, op := range datapath.Diff(s, &c) {
		s.Apply(op)
	}
	return s
}

// movedUnderlay checks that a change of the host's address recreates nothing.
func movedUnderlay(t *testing.T, e Env) []step {
	o := sample(e.Workload(t, "a"), e.Workload(t, "b"))
	before := o.Config()
	o.Local = netip.MustParseAddr("192.0.2.77")
	return []step{
		{name: "create", want: before},
		{name: "another address", want: o.Config(), ops: 1},
	}
}

func createAndRemove(t *testing.T, e Env) []step {
	c := sample(e.Workload(t, "a"), e.Workload(t, "b")).Config()
	return []step{
		{name: "empty", ops: -1},
		{name: "create", want: c},
		{name: "unchanged", want: c, ops: -1},
		{name: "empty again", want: datapath.Config{}},
		{name: "second", want: c},
	}
}

func smallChanges(t *testing.T, e Env) []step {
	a, b := e.Workload(t, "a"), e.Workload(t, "b")
	full := sample(a, b)
	fewer := full
	fewer.Endpoints = full.Endpoints[:2:2]
	fewer.Members = full.Members[:1:1]
	one := full
	one.Endpoints = full.Endpoints[1:]

	return []step{
		{name: "two local endpoints", want: fewer.Config()},
		{name: "two remote endpoints, one member", want: full.Config(), ops: 7},
		{name: "local endpoint removed", want: one.Config(), ops: 4},
		{name: "local endpoint restored", want: full.Config(), ops: 8},
		{name: "remote endpoints removed", want: fewer.Config(), ops: 7},
	}
}

func replacements(t *testing.T, e Env) []step {
	a, b := e.Workload(t, "a"), e.Workload(t, "b")
	full := sample(a, b)
	c := full.Config()
	moved := full.Config()
	for i := range moved.FDB {
		if moved.FDB[i].VTEP.IsValid() {
			moved.FDB[i].VTEP = full.Members[0]
		}
	}

	mtu := full.Config()
	for i := range mtu.Links {
		mtu.Links[i].MTU, mtu.Links[i].Peer.MTU = 1400, min(mtu.Links[i].Peer.MTU, 1400)
	}

	mac := full.Config()
	for i := range mac.Links {
		mac.Links[i].MAC[5] ^= 0x80
	}

	prefix := full.Config()
	for i, p := range []string{"10.64.255.254/15", "fd00:64::ffff/60"} {
		prefix.Addresses[i].Prefix = netip.MustParsePrefix(p)
	}

	other := full.Config()
	for i, p := range []string{"10.64.255.253/16", "fd00:64::fffe/64"} {
		other.Addresses[i].Prefix = netip.MustParsePrefix(p)
	}

	noGateway := full.Config()
	noGateway.Addresses = noGateway.Addresses[1:] // IPv6 only

	vni := full
	vni.VNI++
	swapped := full
	swapped.Endpoints = slices.Clone(full.Endpoints)
	swapped.Endpoints[0].NS, swapped.Endpoints[1].NS = b, a
	renamed := full
	renamed.ID = "n2" // needs the same VNI and veth peer names

	return []step{
		{name: "create", want: c},
		{name: "an endpoint moves to another node", want: moved, ops: 1},
		{name: "MTU", want: mtu},
		{name: "reverted", want: c},
		{name: "MACs of the network's own links", want: mac},
		{name: "reverted", want: c},
		{name: "another prefix length", want: prefix},
		{name: "reverted", want: c},
		{name: "another gateway address in the same subnet", want: other, ops: 4},
		{name: "no IPv4 gateway", want: noGateway},
		{name: "another VNI", want: vni.Config()},
		{name: "workloads swapped", want: swapped.Config()},
		{name: "the namespace's name", want: renamed.Config()},
	}
}

func drift(t *testing.T, e Env) []step {
	a, b := e.Workload(t, "a"), e.Workload(t, "b")
	o := sample(a, b)
	c := o.Config()
	unknownLink := datapath.Link{
		NS: o.NS(), Name: "rogue", Kind: datapath.Veth, MAC: datapath.MAC{2, 9, 9, 9, 9, 9},
		MTU: 1450, Master: "br0",
		Peer: datapath.Peer{
			NS: o.NS(), Name: "rogue2", MAC: datapath.MAC{2, 9, 9, 9, 9, 8}, MTU: 1450,
		},
	}

	bridge, vx, port := c.Links[0], c.Links[1], c.Links[2]
	flood := port
	flood.Port.Flood = true
	loose, more := c.SourceGuards[0], c.SourceGuards[0]
	loose.IPs = append(slices.Clone(loose.IPs), c.SourceGuards[1].IPs...)
	more.Link = "vx0"
	unmarked := port
	unmarked.Owner, unmarked.Peer.Owner = "", ""

	steps := []step{{name: "create", want: c}}
	unknownSource := datapath.Allow{Source: netip.MustParseAddr("192.0.2.99"), VNI: MinVNI + 7}
	surplus := datapath.FDBEntry{
		NS: o.NS(), Link: "vx0", MAC: datapath.MAC{2, 7, 7, 7, 7, 7}, VTEP: o.Members[0],
	}
	drift := func(name string, ops ...datapath.Op) {
		steps = append(steps, step{name: name, drift: ops, want: c})
	}

	drift("fdb", datapath.DelFDB{FDBEntry: c.FDB[2]})
	drift("local fdb", datapath.DelFDB{FDBEntry: c.FDB[0]})
	drift("neighbor",
		datapath.DelNeighbor{Neighbor: c.Neighbors[0]},
		datapath.DelNeighbor{Neighbor: c.Neighbors[1]})
	drift("gateway",
		datapath.DelAddress{Address: c.Addresses[0]},
		datapath.DelAddress{Address: c.Addresses[1]})
	drift("address in the workload",
		datapath.DelAddress{Address: c.Addresses[2]},
		datapath.DelAddress{Address: c.Addresses[3]})
	drift("endpoint's link", datapath.DelLink{Link: port})
	drift("bridge", datapath.DelLink{Link: bridge})
	drift("VXLAN device", datapath.DelLink{Link: vx})
	drift("source guard", datapath.DelSourceGuard{SourceGuard: c.SourceGuards[0]})
	drift("altered source guard", datapath.SetSourceGuard{SourceGuard: loose})
	drift("extra source guard", datapath.SetSourceGuard{SourceGuard: more})
	drift("port flags", datapath.SetLink{Link: flood})
	drift("mark", datapath.SetLink{Link: unmarked})

	fewer, extra := Allowlist(c), Allowlist(c)
	fewer.Allowed, extra.Allowed = fewer.Allowed[1:], append(slices.Clone(extra.Allowed), unknownSource)
	drift("missing allowlist entry", datapath.SetTable{Table: fewer})
	drift("extra allowlist entry", datapath.SetTable{Table: extra})
	drift("allowlist", Remove(Allowlist(c)))
	drift("foreign link in a managed namespace", datapath.AddLink{Link: unknownLink})
	drift("extra entry", datapath.SetFDB{FDBEntry: surplus})
	drift("namespace", datapath.DelNamespace{Namespace: c.Namespaces[0]})
	return steps
}

func foreignObjects(t *testing.T, e Env) []step {
	a, b := e.Workload(t, "a"), e.Workload(t, "b")
	o := sample(a, b)
	e.Foreign(t, datapath.LinkKey{NS: a, Name: "eth0"})

	without := o
	without.Endpoints = o.Endpoints[1:]
	missing := without
	missing.Endpoints = append(slices.Clone(without.Endpoints), Endpoint{
		N: 9, NS: datapath.NS{Path: "/nonexistent/netns"},
	})
	replaced := without
	replaced.Endpoints = append(slices.Clone(without.Endpoints), Endpoint{
		N: 9, NS: datapath.NS{Path: a.Path, Inode: a.Inode + 1},
	})
	ended := without
	ended.Endpoints = without.Endpoints[1:]

	return []step{
		{name: "foreign link", want: o.Config(), fault: []datapath.Fault{datapath.Foreign}},
		{name: "foreign link no longer wanted", want: without.Config(), ops: -1},
		{name: "no such namespace", want: missing.Config(), fault: []datapath.Fault{
			datapath.NoNamespace,
		}},
		{name: "another namespace at the path", want: replaced.Config(), fault: []datapath.Fault{
			datapath.Replaced,
		}},
		{name: "without them", want: without.Config(), ops: -1},
	}
}

func ownNamespaces(t *testing.T, e Env) []step {
	o := sample(datapath.NS{}, datapath.NS{})
	o.Endpoints = slices.Clone(o.Endpoints)
	o.Endpoints[0].NetnsName, o.Endpoints[1].NetnsName = "web", "db"
	one := o
	one.Endpoints = o.Endpoints[1:]
	return []step{
		{name: "both", want: o.Config()},
		{name: "unchanged", want: o.Config(), ops: -1},
		{name: "one", want: one.Config(), ops: 5},
		{name: "both again", want: o.Config()},
		{name: "none", want: datapath.Config{}},
	}
}

func twoNetworks(t *testing.T, e Env) []step {
	a, b, c := e.Workload(t, "a"), e.Workload(t, "b"), e.Workload(t, "c")
	first, second := sample(a, b), sample(c, c)
	second.ID, second.VNI, second.Endpoints = "n2", MinVNI+2,
		[]Endpoint{{N: 1, NS: c}, {N: 7, VTEP: second.Members[0]}}

	both, one := first.Config(), second.Config()
	both.Namespaces = append(both.Namespaces, one.Namespaces...)
	both.Links = append(both.Links, one.Links...)
	both.SourceGuards = append(both.SourceGuards, one.SourceGuards...)
	both.Addresses = append(both.Addresses, one.Addresses...)
	both.Neighbors = append(both.Neighbors, one.Neighbors...)
	both.FDB = append(both.FDB, one.FDB...)
	EditTables(&both, func(f *datapath.Allowlist) { f.Allowed = append(f.Allowed, Allowlist(one).Allowed...) })

	return []step{
		{name: "one", want: first.Config()},
		{name: "two networks with the same addresses", want: both},
		{name: "the other", want: one},
	}
}

func uplinks(t *testing.T, e Env) []step {
	a, b := e.Workload(t, "a"), e.Workload(t, "b")
	o := sample(a, b)
	open := o.WithEgress()
	var up datapath.Link
	for _, l := range open.Links {
		if l.Name == "up0" {
			up = l
		}
	}

	other := o.WithEgress()
	for i := range other.Routes {
		other.Routes[i].Metric++
	}
	closed := open.Namespaces[0]
	closed.Forwards = false
	otherDNS, _ := datapath.TableIn[datapath.Gateway](&open, o.NS())
	otherDNS.DNSAddrs = datapath.ListOf(netip.MustParseAddr("10.64.255.253"))

	steps := []step{
		{name: "closed", want: o.Config()},
		{name: "open", want: open},
		{name: "unchanged", want: open, ops: -1},
		{name: "other metrics", want: other},
		{name: "reverted", want: open},
	}
	for _, drift := range []struct {
		name string
		op   datapath.Op
	}{
		{"a workload's route", datapath.DelRoute{Route: open.Routes[3]}},
		{"the network's route", datapath.DelRoute{Route: open.Routes[1]}},
		{"the unreachable route", datapath.DelRoute{Route: open.Routes[2]}},
		{"the loopback's route", datapath.DelRoute{Route: open.Routes[0]}},
		{"the uplink", datapath.DelLink{Link: up}},
		{"the host's part", datapath.DelEgress{}},
		{"the namespace's part", datapath.SetNamespace{Namespace: closed}},
		{"the DNS addresses", datapath.SetTable{Table: otherDNS}},
		{"the gateway's rules", Remove(otherDNS)},
	} {
		steps = append(steps, step{name: drift.name, drift: []datapath.Op{drift.op}, want: open})
	}
	return append(steps, step{name: "closed again", want: o.Config()}, step{
		name: "empty", want: datapath.Config{},
	})
}

func encrypted(t *testing.T, e Env) []step {
	a, b := e.Workload(t, "a"), e.Workload(t, "b")
	o := sample(a, b)
	o.Local, o.Members = netip.MustParseAddr("fd07::1"),
		[]netip.Addr{netip.MustParseAddr("fd07::2"), netip.MustParseAddr("fd07::3")}
	o.Endpoints[2].VTEP, o.Endpoints[3].VTEP = o.Members[0], o.Members[1]
	c := o.Encrypted()

	flipped := o.Encrypted()
	flipped.Routes[0].Link = o.Tunnel(1)
	rekeyed := o.Encrypted()
	rekeyed.Links[len(rekeyed.Links)-1].WireGuard.Key = privateKey(7)
	renewed := o.Encrypted()
	renewed.WGPeers[0].Key[2], renewed.WGPeers[1].Keepalive = 9, true
	fewer := o
	fewer.Members = o.Members[:1]
	plain := sample(a, b)

	steps := []step{
		{name: "create", want: c},
		{name: "unchanged", want: c, ops: -1},
		{name: "route via the other device", want: flipped, ops: 1},
		{name: "reverted", want: c, ops: 1},
		{name: "another private key", want: rekeyed, ops: 1},
		{name: "reverted", want: c, ops: 1},
		{name: "peer key changed", want: renewed, ops: 3},
		{name: "reverted", want: c, ops: 3},
		{name: "member removed", want: fewer.Encrypted()},
		{name: "reverted", want: c},
		{name: "unencrypted", want: plain.Config()},
		{name: "encrypted again", want: c},
	}
	for _, drift := range []struct {
		name string
		op   datapath.Op
	}{
		{"a peer", datapath.DelWGPeer{WGPeer: c.WGPeers[0]}},
		{"a route", datapath.DelRoute{Route: c.Routes[0]}},
		{"the address", datapath.DelAddress{Address: c.Addresses[len(c.Addresses)-1]}},
		{"a device", datapath.DelLink{Link: c.Links[len(c.Links)-1]}},
		{"the device with the routes", datapath.DelLink{Link: c.Links[len(c.Links)-2]}},
		{"the private key", datapath.SetLink{Link: rekeyed.Links[len(rekeyed.Links)-1]}},
		{"the allowlist", Remove(Allowlist(c))},
		{"the tunnels' namespace", datapath.DelNamespace{Namespace: Tunnels}},
	} {
		steps = append(steps, step{name: drift.name, drift: []datapath.Op{drift.op}, want: c})
	}
	return append(steps, step{name: "empty", want: datapath.Config{}})
}

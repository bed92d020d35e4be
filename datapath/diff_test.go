package datapath_test

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
)

// drawConfig draws a desired state from a small set of values, so that successive draws overlap.
func drawConfig(t *rapid.T, k *datapathtest.Kernel) datapath.Config {
	var c datapath.Config
	free := map[int]bool{}
	for i := range 4 {
		free[i] = true
		k.AddWorkload(workload(i))
	}
	vteps := []netip.Addr{
		netip.MustParseAddr("192.0.2.2"), netip.MustParseAddr("192.0.2.3"),
		netip.MustParseAddr("2001:db8::4"),
	}
	for n := range rapid.IntRange(0, 2).Draw(t, "networks") {
		o := datapathtest.Overlay{
			ID:    fmt.Sprintf("n%d", n),
			VNI:   datapathtest.MinVNI + uint32(rapid.IntRange(0, 1).Draw(t, "vni")*2+n),
			Local: netip.MustParseAddr("192.0.2.1"),
		}
		o.Members = vteps[:rapid.IntRange(0, 3).Draw(t, "members")]
		for e := range 4 {
			switch where := rapid.IntRange(0, 7).Draw(t, "endpoint"); {
			case where < 4 && free[where]:
				free[where] = false
				o.Endpoints = append(o.Endpoints, datapathtest.Endpoint{N: e, NS: workload(where)})
			case where < 6:
				o.Endpoints = append(o.Endpoints, datapathtest.Endpoint{N: e, VTEP: vteps[where%3]})
			case where == 6:
				o.Endpoints = append(o.Endpoints, datapathtest.Endpoint{
					N: e, NetnsName: fmt.Sprintf("w%d-%d", n, e),
				})
			}
		}
		one := o.Config()
		if n == 0 && rapid.Bool().Draw(t, "sealed") {
			one = o.Encrypted()
		}
		randomizeAttrs(t, &one)
		c.Namespaces = append(c.Namespaces, one.Namespaces...)
		c.Links = append(c.Links, one.Links...)
		c.Addresses = append(c.Addresses, one.Addresses...)
		c.Neighbors = append(c.Neighbors, one.Neighbors...)
		c.FDB = append(c.FDB, one.FDB...)
		c.Routes = append(c.Routes, one.Routes...)
		c.WGPeers = append(c.WGPeers, one.WGPeers...)
		addFilter(&c, datapathtest.Allowlist(one))
	}
	return c
}

func addFilter(c *datapath.Config, f datapath.Allowlist) {
	before, _ := datapath.TableIn[datapath.Allowlist](c, f.NS)
	f.Allowed = append(before.Allowed, f.Allowed...)
	c.PutTable(f)
}

func workload(i int) datapath.NS {
	return datapath.NS{Path: fmt.Sprintf("/proc/%d/ns/net", i), Inode: uint64(i + 1)}
}

// randomizeAttrs randomizes the mutable attributes of a network's objects.
func randomizeAttrs(t *rapid.T, c *datapath.Config) {
	mtu := rapid.SampledFrom([]int{1450, 1400}).Draw(t, "mtu")
	for i := range c.Links {
		c.Links[i].MTU = mtu
		if c.Links[i].Kind != datapath.WireGuard && rapid.IntRange(0, 9).Draw(t, "mac") == 0 {
			c.Links[i].MAC[5] ^= 0x80
		}
	}
	if bits := rapid.IntRange(13, 16).Draw(t, "bits"); bits > 13 {
		c.Addresses[0].Prefix = netip.PrefixFrom(c.Addresses[0].Prefix.Addr(), bits)
		c.Addresses[1].Prefix = netip.PrefixFrom(c.Addresses[1].Prefix.Addr(), 4*bits)
	} else {
		c.Addresses = c.Addresses[2:]
	}
}

func apply(t *rapid.T, k *datapathtest.Kernel, want datapath.Config) {
	have, _ := k.Read(t.Context(), &want)
	for _, run := range datapath.Batches(datapath.Diff(have, &want)) {
		for _, op := range rapid.Permutation(run).Draw(t, "run") { // a batch's operations are independent
			if err := k.Apply(t.Context(), op); err != nil {
				t.Fatal(err)
			}
			have.Apply(op)
		}
	}
	if got, want := k.String(), datapathtest.StateOf(want).String(); got != want {
		t.Fatalf("kernel state:\n%swant:\n%s", got, want)
	}
	seen, _ := k.Read(t.Context(), &want)
	if got := have.String(); got != seen.String() {
		t.Fatalf("cached state:\n%sdiffers from kernel state:\n%s", got, seen)
	}
	if d := datapath.Drift(have, seen); len(d) > 0 {
		t.Fatalf("Drift = %v, want none", d)
	}
	if ops := datapath.Diff(seen, &want); len(ops) > 0 {
		t.Fatalf("Diff after applying = %v, want no operations", ops)
	}
}

func TestDiffConverges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		k := datapathtest.NewKernel()
		for range 5 {
			apply(t, k, drawConfig(t, k))
			damage(t, k)
		}
		apply(t, k, datapath.Config{})
		if s := k.String(); s != "\n" {
			t.Fatalf("an empty Config leaves\n%s", s)
		}
	})
}

// NoteApplied affects only the speed of Diff, not its result.
func TestNoteAppliedDoesNotChangeDiff(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		k, have := datapathtest.NewKernel(), datapath.NewState()
		var want datapath.Config
		for range 5 {
			if want = mutated(t, want); rapid.Bool().Draw(t, "all new") {
				want = drawConfig(t, k)
			}
			ops := datapath.Diff(have, &want)
			if settled, plain := fmt.Sprint(ops),
				fmt.Sprint(datapath.Diff(have.Clone(), &want)); settled != plain {
				t.Fatalf("with NoteApplied:\n%s\nwithout:\n%s", settled, plain)
			}
			for _, op := range ops {
				have.Apply(op)
			}
			settled := want
			have.NoteApplied(&settled)
		}
	})
}

// mutated returns c with small changes, so that most of its entries are the same.
func mutated(t *rapid.T, c datapath.Config) datapath.Config {
	rarely := func(what string) bool { return rapid.IntRange(0, 5).Draw(t, what) == 0 }
	c.Links = slices.Clone(c.Links)
	for i := range c.Links {
		if rarely("mac") {
			c.Links[i].MAC[5] ^= 0x80
		}
		if rarely("no master") {
			c.Links[i].Master = ""
		}
	}
	c.Addresses = slices.DeleteFunc(slices.Clone(c.Addresses), func(datapath.Address) bool {
		return rarely("no address")
	})
	c.Routes = slices.DeleteFunc(slices.Clone(c.Routes), func(datapath.Route) bool {
		return rarely("no route")
	})
	c.SourceGuards = slices.DeleteFunc(slices.Clone(c.SourceGuards), func(datapath.SourceGuard) bool {
		return rarely("no guard")
	})
	if len(c.Links) > 0 && rarely("a link twice") { // as the VLAN that two networks share
		c.Links = append(c.Links, c.Links[len(c.Links)-1])
	}
	c.FDB = slices.DeleteFunc(slices.Clone(c.FDB), func(datapath.FDBEntry) bool {
		return rarely("no entry")
	})
	return c
}

// damage removes or breaks some rows that nothing else depends on.
func damage(t *rapid.T, k *datapathtest.Kernel) {
	k.Edit(func(s *datapath.State) {
		for key, f := range s.FDB {
			switch rapid.IntRange(0, 5).Draw(t, "damage") {
			case 0:
				delete(s.FDB, key)
			case 1:
				if f.VTEP.IsValid() {
					f.VTEP = datapath.IncompleteVTEP
					s.FDB[key] = f
				}
			}
		}
		for key, l := range s.Links {
			if rapid.IntRange(0, 5).Draw(t, "down") == 0 {
				l.Up = false
				s.Links[key] = l
			}
		}
	})
}

func TestDiffIsProportionalToChange(t *testing.T) {
	o := datapathtest.Overlay{
		ID: "n1", VNI: datapathtest.MinVNI, Local: netip.MustParseAddr("192.0.2.1"),
		Members: []netip.Addr{netip.MustParseAddr("192.0.2.2")},
	}
	for n := range 1000 {
		o.Endpoints = append(o.Endpoints, datapathtest.Endpoint{N: n, VTEP: o.Members[0]})
	}
	have := datapathtest.StateOf(o.Config())
	more := o
	more.Endpoints = append(more.Endpoints, datapathtest.Endpoint{N: 2000, VTEP: o.Members[0]})
	want := more.Config()
	if ops := datapath.Diff(have, &want); len(ops) != 3 {
		t.Errorf("adding a remote endpoint takes %v, want one FDB and two neighbour operations", ops)
	}
	want = o.Config()
	if ops := datapath.Diff(datapathtest.StateOf(more.Config()), &want); len(ops) != 3 {
		t.Errorf("removing a remote endpoint takes %v, want three operations", ops)
	}
}

// TestGolden records the state of a small network, and the operations that create and remove it.
func TestGolden(t *testing.T) {
	c := datapathtest.Overlay{
		ID: "n1", VNI: datapathtest.MinVNI, Local: netip.MustParseAddr("192.0.2.1"),
		Members: []netip.Addr{netip.MustParseAddr("192.0.2.2")},
		Endpoints: []datapathtest.Endpoint{
			{N: 1, NetnsName: "web"}, {N: 2, VTEP: netip.MustParseAddr("192.0.2.2")},
		},
	}.Config()
	var got string
	for _, op := range datapath.Diff(datapath.NewState(), &c) {
		got += op.String() + "\n"
	}
	got += "\n" + datapathtest.StateOf(c).String() + "\n"
	for _, op := range datapath.Diff(datapathtest.StateOf(c), &datapath.Config{}) {
		got += op.String() + "\n"
	}
	file := filepath.Join("testdata", "network.golden")
	if os.Getenv("UPDATE") != "" {
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func BenchmarkDiff(b *testing.B) {
	for _, n := range []int{100, 1000, 10000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			o := datapathtest.Overlay{
				ID: "n1", VNI: datapathtest.MinVNI, Local: netip.MustParseAddr("192.0.2.1"),
				Members: []netip.Addr{netip.MustParseAddr("192.0.2.2")},
			}
			for n := range n {
				o.Endpoints = append(o.Endpoints, datapathtest.Endpoint{N: n, VTEP: o.Members[0]})
			}
			have := datapathtest.StateOf(o.Config())
			o.Endpoints = append(o.Endpoints, datapathtest.Endpoint{N: n + 1, VTEP: o.Members[0]})
			want := o.Config()
			for b.Loop() {
				if len(datapath.Diff(have, &want)) != 3 {
					b.Fatal("Diff did not return three operations")
				}
			}
		})
	}
}

// BenchmarkDiffOfWorkloads measures an empty Diff with many local workloads.
func BenchmarkDiffOfWorkloads(b *testing.B) {
	o := datapathtest.Overlay{
		ID: "n1", VNI: datapathtest.MinVNI, Local: netip.MustParseAddr("192.0.2.1"),
	}
	for n := range 1000 {
		o.Endpoints = append(o.Endpoints, datapathtest.Endpoint{N: n, NS: workload(n)})
	}
	want := o.Config()
	have := datapathtest.StateOf(want)
	for b.Loop() {
		if ops := datapath.Diff(have, &want); len(ops) > 0 {
			b.Fatalf("%d operations", len(ops))
		}
	}
}

// After a restart, the desired entries are incomplete. Diff adds and updates entries, but removes
// none of an unknown node.
func TestDiffOfIncompleteConfig(t *testing.T) {
	ns := datapath.Namespace{Name: "heddle-n1", Owner: "n1"}
	dev := datapath.Link{
		NS: ns.NS(), Name: "vxlan0", Owner: "n1", Kind: datapath.VXLAN, MTU: 1450, Master: "br0",
		VXLAN: datapath.VXLANAttr{
			VNI: 1 << 23, Port: 4789, Local: netip.MustParseAddr("192.0.2.1"),
		},
	}
	entry := func(last byte, to string) datapath.FDBEntry {
		return datapath.FDBEntry{
			NS: ns.NS(), Link: dev.Name, MAC: datapath.MAC{2, 0, 0, 0, 0, last},
			VTEP: netip.MustParseAddr(to), Owner: "e",
		}
	}
	neighbor := datapath.Neighbor{
		NS: ns.NS(), Link: dev.Master, IP: netip.MustParseAddr("10.0.0.9"),
		MAC: datapath.MAC{2, 0, 0, 0, 0, 1}, Owner: "e",
	}
	config := func(partial bool) *datapath.Config {
		bridge := datapath.Link{NS: ns.NS(), Name: dev.Master, Owner: "n1", Kind: datapath.Bridge, MTU: 1450}
		c := &datapath.Config{Namespaces: []datapath.Namespace{ns}, Links: []datapath.Link{bridge, dev}}
		if partial {
			lease := []datapath.AddrRange{{First: neighbor.IP, Last: neighbor.IP}}
			c.Incomplete = []datapath.IncompleteNetwork{{Device: dev, Unknown: datapath.Unknown{{Addrs: lease}}}}
		}
		return c
	}
	full := config(false)
	full.FDB, full.Neighbors = []datapath.FDBEntry{entry(1, "192.0.2.2"), entry(2, "192.0.2.2")},
		[]datapath.Neighbor{neighbor}
	have := datapath.NewState()
	for _, op := range datapath.Diff(have, full) {
		have.Apply(op)
	}
	partial := config(true)
	// One entry has moved, and one is new.
	partial.FDB = []datapath.FDBEntry{entry(2, "192.0.2.3"), entry(3, "192.0.2.3")}
	for _, op := range datapath.Diff(have, partial) {
		switch op.(type) {
		case datapath.DelFDB, datapath.DelNeighbor, datapath.SetNamespace:
			t.Errorf("a partial Config produced %v", op)
		}
		have.Apply(op)
	}
	if len(have.FDB) != 3 ||
		have.FDB[entry(2, "192.0.2.3").Key()].VTEP != netip.MustParseAddr("192.0.2.3") {
		t.Errorf("FDB = %v, want three entries with the second one moved", have.FDB)
	}
	if ops := datapath.Diff(have, partial); len(ops) > 0 {
		t.Errorf("second Diff = %v, want no operations", ops)
	}
	partial.Incomplete = nil
	for _, op := range datapath.Diff(have, partial) {
		if _, set := op.(datapath.SetNamespace); set {
			t.Errorf("a complete Config produced %v", op)
		}
		have.Apply(op)
	}
	if len(have.FDB) != 2 || len(have.Neighbors) != 0 {
		t.Errorf("a complete Config left %v %v", have.FDB, have.Neighbors)
	}
}

// An entry is announced if workloads may have cached another MAC for its address: either the
// previous MAC is known and differs, or the namespace predates this process.
func TestDiffAnnounces(t *testing.T) {
	ns := datapath.Namespace{Name: "heddle-n1", Owner: "n1"}
	entry := datapath.Neighbor{
		NS: ns.NS(), Link: "br0", IP: netip.MustParseAddr("10.0.0.9"),
		MAC: datapath.MAC{2, 0, 0, 0, 0, 9}, Owner: "e",
	}
	other := entry
	other.MAC[5]++
	none := &datapath.Config{Namespaces: []datapath.Namespace{ns}}
	with := func(n datapath.Neighbor) *datapath.Config {
		return &datapath.Config{
			Namespaces: []datapath.Namespace{ns}, Neighbors: []datapath.Neighbor{n},
		}
	}
	for _, tt := range []struct {
		name    string
		inherit bool
		moves   bool // Neighbor.Movable
		before  []*datapath.Config
		want    int
	}{
		{"new address", false, false, []*datapath.Config{none}, 0},
		{"new movable address", false, true, []*datapath.Config{none}, 1},
		{"unchanged movable address", false, true, []*datapath.Config{with(entry)}, 0},
		{"changed MAC", false, false, []*datapath.Config{with(other)}, 1},
		{"removed and added with another MAC", false, false, []*datapath.Config{with(other), none}, 1},
		{"removed and added with the same MAC", false, false, []*datapath.Config{with(entry), none}, 0},
		{"new address in an inherited namespace", true, false, nil, 1},
		{"added again in an inherited namespace", true, false, []*datapath.Config{with(entry), none}, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			entry := entry
			entry.Movable = tt.moves
			have := datapath.NewState()
			have.Apply(datapath.SetNamespace{Namespace: ns})
			if tt.inherit {
				have.MarkFirstRead()
			}
			for _, c := range tt.before {
				for _, op := range datapath.Diff(have, c) {
					have.Apply(op)
				}
			}
			seen := have.Clone()
			seen.LastMAC, seen.Inherited = map[datapath.NeighborKey]datapath.MAC{},
				map[datapath.NS]bool{}
			seen.KeepUnreadable(have) // as after a read
			got := 0
			for _, op := range datapath.Diff(seen, with(entry)) {
				if _, ok := op.(datapath.Announce); ok {
					got++
				}
			}
			if got != tt.want {
				t.Errorf("%d announcements, want %d", got, tt.want)
			}
		})
	}
}

// A peer that a runtime has moved into a workload is kept, and configured there.
func TestDiffKeepsHandedOverLink(t *testing.T) {
	ns := datapath.Namespace{Name: "net", Owner: "n"}
	port := datapath.Link{
		NS: ns.NS(), Name: "e1", Owner: "e", Kind: datapath.Veth, MTU: 1450,
		Peer: datapath.Peer{Name: "heddle-e1", MTU: 1450, Owner: "e", HandedOver: true},
	}
	s := datapath.NewState()
	for _, op := range datapath.Diff(s, &datapath.Config{
		Namespaces: []datapath.Namespace{ns}, Links: []datapath.Link{port},
	}) {
		s.Apply(op)
	}
	port.Peer = datapath.Peer{NS: workload(1), Name: "eth0", MTU: 1450, Owner: "e"}
	address := datapath.Address{
		NS: workload(1), Link: "eth0", Prefix: netip.MustParsePrefix("10.0.0.2/24"), Owner: "e",
	}
	ops := datapath.Diff(s, &datapath.Config{
		Namespaces: []datapath.Namespace{ns}, Links: []datapath.Link{port},
		Addresses: []datapath.Address{address},
	})
	if want := []datapath.Op{
		datapath.SetLink{Link: port}, datapath.SetAddress{Address: address},
	}; !slices.Equal(ops, want) {
		t.Errorf("Diff = %v, want %v", ops, want)
	}
}

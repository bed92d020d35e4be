package kernel

import (
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// limitedConfig returns the node's configuration with multicast to two other nodes, and with port e1
// limited in both directions to a rate in bytes per second.
func (n *node) limitedConfig(rate uint64) datapath.Config {
	c, ns := n.o.Config(), n.o.NS()
	c.PutTable(datapath.Multicast{NS: ns, Owner: "n1", Device: "vx0", Rate: 1000})
	c.PutTable(datapath.GuardProof{NS: ns, Owner: "n1", ShapedPorts: datapath.ListOf("e1")})
	for _, i := range []int{1, 2} {
		c.FDB = append(c.FDB, datapath.FDBEntry{NS: ns, Link: "vx0", VTEP: vtep(i), Owner: "n1"})
	}
	port := &c.Links[slices.IndexFunc(c.Links, func(l datapath.Link) bool { return l.Name == "e1" })]
	port.Shaper = datapath.NewShaper(rate, 0, port.MTU)
	c.Links = append(c.Links, datapath.Link{
		NS: ns, Name: "out1", Owner: port.Owner, Kind: datapath.IFB, MAC: port.MAC, MTU: port.MTU, Shaper: port.Shaper,
	})
	c.SourceGuards[slices.IndexFunc(c.SourceGuards, func(g datapath.SourceGuard) bool { return g.Link == "e1" })].Shaper = "out1"
	return c
}

// The source guard works the same on a port whose frames pass through an ifb device.
func TestForgeriesOnLimitedPort(t *testing.T) {
	n, one, two := newEndpointPair(t)
	must(t, n.loop.Wait(t.Context(), n.loop.Set(n.limitedConfig(1<<20)), "n1", one.Owner()))
	checkForgeries(t, n, one, two)
	links, err := n.LinkTraffic(n.o.NS())
	must(t, err)
	if links["out1"].ReceivedPackets+links["out1"].SentPackets == 0 {
		t.Error("no frame passed through the ifb device")
	}
}

// Shapers, default destinations and the multicast table are read back as written, repaired on their
// notifications, and removed when they are no longer desired.
func TestLimitsAreRepaired(t *testing.T) {
	n, one, _ := newEndpointPair(t)
	set := func(c datapath.Config) {
		t.Helper()
		must(t, n.loop.Wait(t.Context(), n.loop.Set(c), "n1", one.Owner()))
		if ops := n.pendingOps(t, &c); len(ops) > 0 {
			t.Fatalf("operations remain: %v", ops)
		}
	}
	set(n.limitedConfig(125))
	set(n.limitedConfig(125e9)) // more than 32 bits
	c := n.limitedConfig(1 << 20)
	set(c)

	const zero = "00:00:00:00:00:00"
	for _, damage := range [][]string{
		{"tc", "qdisc", "del", "dev", "e1", "root"},
		{"tc", "qdisc", "change", "dev", "out1", "root", "handle", "6864:", "tbf", "rate", "1gbit", "burst", "1m", "limit", "1m"},
		{"tc", "qdisc", "replace", "dev", "e1", "root", "handle", "1:", "tbf", "rate", "1gbit", "burst", "1m", "limit", "1m"},
		{"ip", "link", "del", "out1"},
		{"nft", "flush", "chain", "netdev", "heddle-e1", "accepted"},
		{"nft", "flush", "chain", "bridge", "heddle-multicast", "flood"},
		{"nft", "delete", "table", "bridge", "heddle-proof"},
		{"bridge", "fdb", "del", zero, "dev", "vx0", "dst", vtep(1).String()},
		{"bridge", "fdb", "append", zero, "dev", "vx0", "dst", "10.99.0.9"},
		{"bridge", "fdb", "append", zero, "dev", "vx0", "dst", vtep(1).String(), "vni", "7", "port", "4790"},
	} {
		run(t, n.dir.Path("heddle-n1"), damage...)
		n.waitForSync(t, "the repair after "+damage[0]+" "+damage[2], &c)
	}
	set(n.o.Config())
	if shapers, err := n.ShaperDropped(n.o.NS()); err != nil || len(shapers) > 0 {
		t.Errorf("shapers remain: %v, %v", shapers, err)
	}
}

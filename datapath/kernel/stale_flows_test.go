package kernel

import (
	"net"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
)

// openFlows starts UDP flows from a namespace to as many ports of an address.
func openFlows(t *testing.T, from, to string, count uint16) {
	t.Helper()
	c, err := inNetns(t, from, func() (*net.UDPConn, error) { return net.ListenUDP("udp", &net.UDPAddr{Port: 5060}) })
	must(t, err)
	defer c.Close()
	for i := range count {
		_, err := c.WriteToUDPAddrPort(nil, netip.AddrPortFrom(netip.MustParseAddr(to), 10000+i))
		must(t, err)
	}
}

func TestDeleteFlows(t *testing.T) {
	n, outside, w1, w2 := newPublishingNode(t)
	c := n.publish(t, datapathtest.Published{Proto: "udp", Port: 10000, Target: 80, Endpoints: []int{1}})
	network, gone := n.dir.Path("heddle-n1"), n.o.Endpoints[0]
	run(t, network, "sysctl", "-w", "net.netfilter.nf_conntrack_udp_timeout=600")
	serveIdentity(t, outside, "outside", 81)
	connectTo(t, "outside", w2.Path, 0, "10.99.0.2:81")
	const others = 9000 // enough for the kernel's filters to be used
	openFlows(t, w2.Path, "10.99.0.2", others)

	k := New(Config{Host: hostPath(n.host), Netns: n.dir}) // the node's belongs to its reconciler
	defer k.Close()
	must(t, k.findNamespaces())
	count := func() int { return k.countFlows(t, n.o.NS(), 5060) }

	n.o.Endpoints = n.o.Endpoints[1:]
	without := n.o.Publish()
	vacant, _ := datapath.VacantFlows(&without, n.o.NS())
	departed := datapath.StaleFlows{NS: n.o.NS(), Uplinks: c.UplinkPools(), Departed: map[netip.Addr]datapath.Departure{
		gone.IPv4(): {Inbound: true}, gone.IPv6(): {Inbound: true},
	}}

	for _, step := range []struct {
		stale datapath.StaleFlows
		left  int
	}{{vacant, others + 1}, {departed, others}} {
		openFlows(t, w1.Path, "10.99.0.2", 1)
		openFlows(t, w1.Path, "2001:db8::2", 1)
		openFlows(t, outside, "10.99.0.1", 1)
		waitFor(t, "the flows", func() bool { return count() == others+3 })

		must(t, k.DeleteFlows(step.stale))
		if got := count(); got != step.left {
			t.Errorf("%+v leaves %d flows, want %d", step.stale, got, step.left)
		}
	}
}

func (k *Kernel) countFlows(t *testing.T, ns datapath.NS, sourcePort uint16) int {
	t.Helper()
	conn, err := k.openNftConn(ns)
	must(t, err)
	flows, err := conntrack.List(conn.Conn, ns, func(f conntrack.Flow) bool { return f.Source.Port() == sourcePort })
	must(t, err)
	return len(flows)
}

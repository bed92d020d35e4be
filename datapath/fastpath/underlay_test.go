package fastpath

import (
	"errors"
	"fmt"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
)

// countingHost counts reads and lookups. Its firewall denies the nodes up to an address.
type countingHost struct {
	Host
	reads, lookups int
	failure        error
	denied         netip.Addr
}

func (h *countingHost) Underlay(netip.AddrPort) (hostinfo.Underlay, error) {
	h.reads++
	return hostinfo.Underlay{Index: 1}, h.failure
}

func (h *countingHost) Hops(_ hostinfo.Underlay, nodes []netip.Addr) (map[netip.Addr]hostinfo.Hop, error) {
	hops := map[netip.Addr]hostinfo.Hop{}
	for _, node := range nodes {
		h.lookups++
		if hops[node] = (hostinfo.Hop{Next: node}); node.Compare(h.denied) <= 0 {
			hops[node] = hostinfo.Hop{Obstacle: errors.New("denied")}
		}
	}
	return hops, nil
}

func TestUnderlayIsReadOnlyAfterChanges(t *testing.T) {
	node := func(n int) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, byte(n)}) }
	var host countingHost
	var cache underlayCache
	event := func(denied netip.Addr, failure error) func() {
		return func() { host.denied, host.failure, cache.hostRead = denied, failure, false }
	}
	for _, c := range []struct {
		name                  string
		do                    func()
		nodes, reads, lookups int
		exceptions, obstacle  string
	}{
		{"start", nil, 200, 1, 200, "<nil>", "<nil>"},
		{"no change", nil, 200, 0, 0, "<nil>", "<nil>"},
		{"new node", nil, 201, 0, 1, "<nil>", "<nil>"},
		{"removed nodes", nil, 3, 0, 0, "<nil>", "<nil>"},
		{"one denied", event(node(1), nil), 3, 1, 3, "except 192.0.2.1: denied", "<nil>"},
		{"two denied", event(node(2), nil), 3, 1, 3, "except 192.0.2.1 and 1 more: denied", "<nil>"},
		{"only denied nodes remain", nil, 2, 0, 0, "<nil>", "denied"},
		{"an allowed node returns", nil, 3, 0, 1, "except 192.0.2.1 and 1 more: denied", "<nil>"},
		{"failed read", event(netip.Addr{}, ruleset.ErrChanging), 3, 1, 0, "<nil>", ruleset.ErrChanging.Error()},
		{"retry without an event", func() { host.failure = nil }, 3, 1, 3, "<nil>", "<nil>"},
	} {
		if host.reads, host.lookups = 0, 0; c.do != nil {
			c.do()
		}
		o := datapathtest.Overlay{ID: "n1", VNI: datapathtest.MinVNI, Local: node(250)}
		for n := range c.nodes {
			o.Members = append(o.Members, node(n+1))
		}
		want := new(o.WithEgress())
		cache.refresh(&host, view{want: want, networks: networksOf(want, nil)})
		u := cache.cached
		if host.reads != c.reads || host.lookups != c.lookups ||
			fmt.Sprint(u.exceptions) != c.exceptions || fmt.Sprint(u.obstacle) != c.obstacle {
			t.Errorf("%s: %d reads, %d lookups, exceptions %v, obstacle %v", c.name, host.reads, host.lookups, u.exceptions, u.obstacle)
		}
	}
}

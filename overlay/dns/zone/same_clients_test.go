package zone

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestHasSameClients(t *testing.T) {
	table := func(change func(*Network, *Endpoint)) *Table {
		n, e := Network{Network: overlay.Network{ID: "n"}}, Endpoint{ID: "e", Network: "n"}
		change(&n, &e)
		return new(Table).Next(Input{Networks: []Network{n}, Local: []Endpoint{e}})
	}
	before := table(func(*Network, *Endpoint) {})
	for name, c := range map[string]struct {
		change func(*Network, *Endpoint)
		same   bool
	}{
		"remote endpoint": {func(n *Network, _ *Endpoint) { n.Claims = []*overlay.Claim{{}} }, true},
		"published names": {func(_ *Network, e *Endpoint) { e.Published = true }, true},
		"partial":         {func(n *Network, _ *Endpoint) { n.Fetching = true }, false},
		"internal":        {func(n *Network, _ *Endpoint) { n.Internal = true }, false},
		"namespace":       {func(_ *Network, e *Endpoint) { e.Namespace.Inode = 1 }, false},
		"address":         {func(_ *Network, e *Endpoint) { e.IPs = []netip.Addr{Loopback} }, false},
		"proxy": {
			func(_ *Network, e *Endpoint) { e.Labels = map[string]string{LabelProxy: "traefik"} }, false,
		},
	} {
		if got := table(c.change).HasSameClients(before); got != c.same {
			t.Errorf("%s: got %v, want %v", name, got, c.same)
		}
	}
	if before.HasSameClients(nil) {
		t.Error("a table has the same clients as none")
	}
}

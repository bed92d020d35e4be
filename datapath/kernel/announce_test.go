package kernel

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A workload that has cached the MAC of an address learns the new MAC immediately, even if the
// address was unused in between.
func TestMovedAddressIsAnnounced(t *testing.T) {
	n := newNode(t)
	ns := n.Workload(t, "w1")
	local := datapathtest.Endpoint{N: 1, NS: ns}
	remote := datapathtest.Endpoint{N: 2, VTEP: n.o.Members[0]}
	n.o.Endpoints = []datapathtest.Endpoint{local, remote}
	n.apply(t, local.Owner(), remote.Owner())
	ips := []netip.Addr{remote.IPv4(), remote.IPv6()}
	hasNeighbor := func(mac datapath.MAC) bool {
		for _, a := range ips {
			if out := ip(t, n.resolver.Path(ns), "neigh", "show", a.String(), "dev", "eth0"); !strings.Contains(out, mac.String()) {
				return false
			}
		}
		return true
	}
	for _, a := range ips {
		ip(t, n.resolver.Path(ns), "neigh", "replace", a.String(), "dev", "eth0", "lladdr", remote.MAC().String(), "nud", "reachable")
	}
	detached := n.o
	detached.Endpoints = []datapathtest.Endpoint{local}
	last := remote.MAC()
	for i, step := range []struct {
		what string
		over datapathtest.Overlay // the intermediate state
	}{{"replaced", n.o}, {"detached, then attached again", detached}} {
		c := step.over.Config()
		if err := n.loop.Wait(t.Context(), n.loop.Set(c), local.Owner()); err != nil {
			t.Fatal(err)
		}
		mac := datapath.MAC{2, 9, 9, 9, 9, byte(i)}
		c = n.o.Config()
		for j := range c.Neighbors {
			if slices.Contains(ips, c.Neighbors[j].IP) {
				c.Neighbors[j].MAC = mac
			}
		}
		for j := range c.FDB {
			if c.FDB[j].MAC == remote.MAC() {
				c.FDB[j].MAC = mac
			}
		}
		if !hasNeighbor(last) {
			t.Fatalf("%s: the old neighbour entry is already gone", step.what)
		}
		if err := n.loop.Wait(t.Context(), n.loop.Set(c), local.Owner()); err != nil {
			t.Fatal(err)
		}
		for end := time.Now().Add(testenv.Timeout); !hasNeighbor(mac); time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("%s: the neighbour entries were not updated:\n%s", step.what, ip(t, n.resolver.Path(ns), "neigh"))
			}
		}
		last = mac
	}
}

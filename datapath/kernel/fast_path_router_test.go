package kernel

import (
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/fastpath"
)

// routeThroughA makes remote and local2 send their packets for local to the network's namespace on node a, as an
// ingress node does for a backend.
// It returns the desired state that b needs for that, given its present one.
func (l *fastLab) routeThroughA(t *testing.T, b datapath.Config) datapath.Config {
	t.Helper()
	const device = 1 // in Config.Links
	routerMAC := l.a.o.Config().Links[device].MAC

	toA := b.FDB[slices.IndexFunc(b.FDB, func(f datapath.FDBEntry) bool { return f.MAC == l.local.MAC() })].VTEP
	b.Links[device].MAC[4]++ // the test nodes share it otherwise
	b.FDB = append(b.FDB, datapath.FDBEntry{NS: l.b.o.NS(), Link: b.Links[device].Name, MAC: routerMAC, VTEP: toA, Owner: "n1"})

	for _, e := range []datapathtest.Endpoint{l.remote, l.local2} {
		for _, to := range []string{l.local.IPv4().String(), l.local.IPv6().String()} {
			ip(t, e.NS.Path, "neigh", "replace", to, "lladdr", routerMAC.String(), "dev", "eth0")
		}
	}
	return b
}

// Frames for the router bypass the host, but neither the VTEP allowlist nor the bridge's rules.
func TestFastPathToTheRouter(t *testing.T) {
	t.Parallel()
	onEachStage(t, func(t *testing.T, l *fastLab, stage fastpath.Stage) {
		l.b.setDesired(t, l.routeThroughA(t, l.b.o.WithEgress()))
		must(t, l.b.fast.Sync(t.Context()))
		ns := l.a.o.NS()

		want := l.a.fast.Traffic(ns)
		if !deliversDatagram(t, l.remote, l.local, l.local.IPv4(), 9, longTimeout) || !deliversDatagram(t, l.remote, l.local, l.local.IPv6(), 9, longTimeout) {
			t.Fatal("a datagram from the other node was lost")
		}
		if deliversDatagram(t, l.local2, l.local, l.local.IPv4(), 9, shortTimeout) {
			t.Error("a local workload reached the router by the address that is for other nodes")
		}
		if stage == fastpath.SecondStage {
			const headers4, headers6 = 14 + 20 + 8, 14 + 40 + 8
			want.Device.ReceivedPackets += 2
			want.Device.ReceivedBytes += headers4 + headers6 + 2*9
		}
		if got := l.a.fast.Traffic(ns); got != want {
			t.Errorf("the programs counted %+v, want %+v", got, want)
		}

		run(t, l.a.network(), "nft", "table bridge test { chain in { type filter hook prerouting priority 0; meta l4proto udp drop; }; }")
		if deliversDatagram(t, l.remote, l.local, l.local.IPv4(), 9, shortTimeout) {
			t.Error("a datagram bypassed the bridge's rules")
		}
		run(t, l.a.network(), "nft", "delete table bridge test")
		transfer(t, l.remote, l.local, l.local.IPv4())

		withoutB := l.a.o.WithEgress()
		datapathtest.EditTables(&withoutB, func(f *datapath.Allowlist) { f.Allowed = nil })
		l.a.setDesired(t, withoutB)
		if deliversDatagram(t, l.remote, l.local, l.local.IPv4(), 9, shortTimeout) {
			t.Error("a datagram from a former member was delivered")
		}
	})
}

func TestEncryptedFastPathToTheRouter(t *testing.T) {
	s, l := newEncryptedFastLab(t)
	routing := s.config(0)
	routing.Namespaces[0].Forwards = true
	s.apply(t, 0, routing)
	s.apply(t, 1, l.routeThroughA(t, s.config(1)))
	must(t, l.a.fast.Sync(t.Context()))
	must(t, l.b.fast.Sync(t.Context()))

	before := l.a.fast.Traffic(l.a.o.NS())
	if !deliversDatagram(t, l.remote, l.local, l.local.IPv4(), 9, longTimeout) {
		t.Fatal("a datagram for the router was lost")
	}
	after := l.a.fast.Traffic(l.a.o.NS())
	if bypassed := after.Device != before.Device; bypassed != (bestStage() == fastpath.SecondStage) || after.Ports != before.Ports {
		t.Errorf("the programs' counters went from %+v to %+v", before, after)
	}
	transfer(t, l.remote, l.local, l.local.IPv4())
}

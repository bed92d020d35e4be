package datapath

import (
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// The interim ports admit no client that either state denies, and every client of a service that both admit.
func TestInterimPorts(t *testing.T) {
	addr := rapid.Map(rapid.ByteMax(7), func(b byte) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, b}) })
	prefix := rapid.Custom(func(t *rapid.T) netip.Prefix {
		return netip.PrefixFrom(addr.Draw(t, "addr"), rapid.IntRange(29, 32).Draw(t, "bits")).Masked()
	})
	ports := rapid.SliceOfDistinct(rapid.Custom(func(t *rapid.T) PortForward {
		return PortForward{Proto: "tcp", Port: rapid.Uint16Range(1, 2).Draw(t, "port"), Allow: AllowFrom{
			Service: rapid.SampledFrom([]string{"a", "b"}).Draw(t, "service"),
			From:    rapid.SliceOfN(prefix, 0, 3).Draw(t, "from"),
		}}
	}), func(p PortForward) uint16 { return p.Port })

	rapid.Check(t, func(t *rapid.T) {
		have, want, client := ports.Draw(t, "have"), ports.Draw(t, "want"), addr.Draw(t, "client")
		serviceReached := func(all []PortForward) string {
			for _, p := range all {
				isListed := slices.ContainsFunc(p.Allow.From, func(from netip.Prefix) bool { return from.Contains(client) })
				if p.Port == 1 && (len(p.Allow.From) == 0 || isListed) {
					return p.Allow.Service
				}
			}
			return ""
		}

		interim, _ := interimPorts(have, want)
		before, during, after := serviceReached(have), serviceReached(interim), serviceReached(want)
		isExposed := during != "" && (before == "" || after == "")
		isInterrupted := before == after && during != before
		if isExposed || isInterrupted {
			t.Fatalf("the client reaches %q, then %q, then %q", before, during, after)
		}
	})
}

func TestPortsCloseBeforeThePolicyChanges(t *testing.T) {
	network := Namespace{Name: "net"}.NS()
	strict, wide := NewPolicy(PolicySpec{NS: network}), NewPolicy(PolicySpec{NS: network, Rules: []PolicyRule{{}}})

	for _, isPartial := range []bool{false, true} {
		open := PublishedPorts{Services: PortForwards{Ports: []PortForward{{Proto: "tcp", Port: 80}}}, Partial: isPartial}
		have := &State{Tables: map[TableKey]Table{KeyOf(open): open, KeyOf(strict): strict}}
		closed := PublishedPorts{Partial: isPartial}
		restricted := PublishedPorts{Services: PortForwards{Ports: []PortForward{{Proto: "tcp", Port: 80, Allow: allowNobody}}}}

		got := Diff(have, &Config{Tables: []Table{wide, closed}})
		if want := []Op{SetTable{restricted}, SetTable{wide}, SetTable{closed}}; !reflect.DeepEqual(got, want) {
			t.Errorf("partial=%t: got %v, want %v", isPartial, got, want)
		}
		if got := Diff(have, &Config{Tables: []Table{closed}}); !reflect.DeepEqual(got[0], SetTable{restricted}) {
			t.Errorf("partial=%t: got %v without a policy, want the restriction first", isPartial, got)
		}
		if got := Diff(have, &Config{Tables: []Table{strict, closed}}); len(got) != 1 {
			t.Errorf("partial=%t: got %v with an unchanged policy, want one write", isPartial, got)
		}
	}
}

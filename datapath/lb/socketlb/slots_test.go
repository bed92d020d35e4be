package socketlb

import (
	"fmt"
	"maps"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// A VIP uses one slot per TCP backend, plus a marker for each address. UDP ports use none.
func TestVIPSlots(t *testing.T) {
	at := netip.MustParseAddrPort
	v := datapath.NewVIP("s", []netip.Addr{netip.MustParseAddr("10.0.0.9"), netip.MustParseAddr("fd00::9")}, []datapath.VIPPort{
		{Proto: "tcp", Port: 80, Backends: []netip.AddrPort{at("10.0.0.1:8080"), at("10.0.0.2:8080"), at("[fd00::1]:8080")}},
		{Proto: "tcp", Port: 81},
		{Proto: "udp", Port: 53, Backends: []netip.AddrPort{at("10.0.0.1:53")}},
	})
	s := slots{}
	s.add([8]byte{7}, v)
	got := map[string]string{}
	for k, to := range s {
		got[fmt.Sprintf("%d %s %d", k.Network[0], decodeAddrPort(k.Addr, k.Port), k.N)] = fmt.Sprintf("%s %d", decodeAddrPort(to.Addr, to.Port), to.Count)
	}
	want := map[string]string{
		"7 10.0.0.9:0 0": "[::]:0 0", "7 10.0.0.9:80 0": "10.0.0.1:8080 2", "7 10.0.0.9:80 1": "10.0.0.2:8080 0", "7 10.0.0.9:81 0": "[::]:0 0",
		"7 [fd00::9]:0 0": "[::]:0 0", "7 [fd00::9]:80 0": "[fd00::1]:8080 1", "7 [fd00::9]:81 0": "[::]:0 0",
	}
	if !maps.Equal(got, want) {
		t.Errorf("got %v\nwant %v", got, want)
	}
}

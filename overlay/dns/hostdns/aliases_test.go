//go:build linux

package hostdns

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay/dns/zone"
)

func TestRouting(t *testing.T) {
	at := func(ip string) []netip.AddrPort { return []netip.AddrPort{netip.MustParseAddrPort(ip + ":53")} }
	link := link4
	link.Domains = []string{"a.secure.test", "example.com", "lan.test", "wiki.vpn.test"}
	r := planRouting([]scope{
		{servers: at("192.0.2.1"), domains: []string{"lan.test"}, isDefault: true},
		{servers: at("192.0.2.2"), domains: []string{"vpn.test"}},
		{servers: at("192.0.2.3"), domains: []string{"secure.test"}, isStrict: true},
	}, []zone.HostLink{link})
	if len(r.problems) != 1 {
		t.Errorf("got the problems %v", r.problems)
	}

	var k Keeper
	k.routing.Store(r)
	for name, want := range map[string]string{
		"a.example.com": "[192.0.2.1:53] true",
		"wiki.vpn.test": "[192.0.2.2:53] true",
		"a.lan.test":    "[192.0.2.1:53] false",
		"a.secure.test": "[] false",
	} {
		if got := fmt.Sprint(k.Routes(name)); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
}

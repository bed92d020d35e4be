package overlay

import (
	"net/netip"
	"testing"
)

func TestIsPublic(t *testing.T) {
	for text, want := range map[string]bool{
		"203.0.113.7": true, "2001:db8::1": true, "::ffff:203.0.113.7": true, "172.32.0.1": true,
		"10.0.0.1": false, "172.31.0.1": false, "192.168.1.1": false, "100.101.102.103": false,
		"fd7a:115c:a1e0::1": false, "fe80::1": false, "127.0.0.1": false, "240.0.0.1": false,
		"198.19.0.1": false, "::ffff:100.64.0.1": false,
	} {
		if got := IsPublic(netip.MustParseAddr(text)); got != want {
			t.Errorf("IsPublic(%s) = %t, want %t", text, got, want)
		}
	}
	if IsPublic(netip.Addr{}) {
		t.Error("the zero address is public")
	}
}

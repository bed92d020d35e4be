package hostinfo

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
)

func TestWidest(t *testing.T) {
	var prefixes []netip.Prefix
	for text := range strings.FieldsSeq("10.1.2.0/24 192.168.1.0/24 10.0.0.0/8 fd00:1::/64 10.0.0.0/16 192.168.1.0/24 fd00::/16 11.0.0.1/32 10.255.0.0/16") {
		prefixes = append(prefixes, netip.MustParsePrefix(text))
	}
	if got, want := fmt.Sprint(widest(prefixes)), "[10.0.0.0/8 fd00::/16 192.168.1.0/24 11.0.0.1/32]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// Comparing each pair of a BGP speaker's routes would take minutes.
//
//heddle:tier bulk
func TestWidestOfManyRoutes(t *testing.T) {
	prefixes := make([]netip.Prefix, 200_000)
	for i := range prefixes {
		prefixes[i] = netip.PrefixFrom(netip.AddrFrom4([4]byte{byte(20 + i>>16), byte(i >> 8), byte(i)}), 24)
	}
	if got := len(widest(prefixes)); got != len(prefixes) {
		t.Errorf("got %d of %d disjoint prefixes", got, len(prefixes))
	}
}

package overlay

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func TestPolicyCombinationsAreLimited(t *testing.T) {
	var tags, hosts []Selector
	for i := range MaxPolicyList {
		tags = append(tags, Selector{Kind: SelectTag, Name: fmt.Sprint("t", i)})
		hosts = append(hosts, Selector{Kind: SelectCIDR, Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}), 32)})
	}
	wide := []Selector{{Kind: SelectCIDR, Prefix: netip.MustParsePrefix("10.0.0.0/8")}}
	ranged := PolicyRule{From: tags[:1], To: tags[1:2], Ports: []PolicyPort{{"tcp", 2, 60000}}}
	for name, c := range map[string]struct {
		rules []PolicyRule
		fits  bool
	}{
		"5,000 ranges":   {slices.Repeat([]PolicyRule{ranged}, 5000), true},
		"5,001 ranges":   {slices.Repeat([]PolicyRule{ranged}, 5001), false},
		"two long lists": {[]PolicyRule{{From: tags, To: hosts}}, false},
		"a wide CIDR":    {[]PolicyRule{{From: tags, To: wide}}, true},
		"nested CIDRs":   {[]PolicyRule{{From: tags, To: wide}, {From: tags[:1], To: hosts}}, false},
	} {
		err := (&NetworkPolicy{Mode: PolicyEnforce, Allow: c.rules}).Validate()
		if (err == nil) != c.fits || err != nil && !strings.Contains(err.Error(), "combinations") {
			t.Errorf("%s: got %v, want it to fit = %v", name, err, c.fits)
		}
	}
}

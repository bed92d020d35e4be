package cluster

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestSubnetClaims(t *testing.T) {
	a, tok := newCluster(t)
	b := join(t, a, "n2", tok.Token)
	check := func(h *host, subnet string, isFree bool) {
		t.Helper()
		if taken, err := h.client.ClaimSubnet(t.Context(), netip.MustParsePrefix(subnet)); err != nil || (len(taken) == 0) != isFree {
			t.Errorf("%s claims %s: got %v, %v", h.name, subnet, taken, err)
		}
	}
	check(a, "10.64.0.0/24", true)
	check(a, "10.64.0.0/24", true)
	check(b, "10.64.0.0/26", false)
	check(b, "10.64.1.0/24", true)

	blue := spec("blue")
	blue.Subnets = []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.64.0.0/24")}}
	if err := a.do("POST", "/v1/networks", blue, nil); err != nil {
		t.Fatal(err)
	}
	check(b, "10.64.0.0/24", false)
	if err := a.do("DELETE", "/v1/networks/blue", nil, nil); err != nil {
		t.Fatal(err)
	}
	check(b, "10.64.0.0/24", true)
}

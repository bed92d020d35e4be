package rpc

import (
	"net/netip"
	"testing"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/overlay"
)

// A node distinguishes a clone of itself from itself and from other nodes.
func TestFindClone(t *testing.T) {
	c := newCluster(t)
	one, other := c.serve(overlay.Worker, nil), c.serve(overlay.Worker, nil)
	copied, err := pki.NewCredentials(one.cred.Identity(), func(pki.Subject) bool { return false },
		time.Now)
	if err != nil {
		t.Fatal(err)
	}
	here, there := one.port.Addr(), other.port.Addr()
	nobody := netip.MustParseAddrPort("127.0.0.1:1")
	for _, tc := range []struct {
		name string
		who  *pki.Credentials
		at   []netip.AddrPort
		want netip.AddrPort
	}{
		{"the clone finds the original", copied, []netip.AddrPort{nobody, here}, here},
		{"the original finds itself", one.cred, []netip.AddrPort{here}, netip.AddrPort{}},
		{"another node has the address", copied, []netip.AddrPort{there}, netip.AddrPort{}},
		{"nothing listens", copied, []netip.AddrPort{nobody}, netip.AddrPort{}},
		{"no address is known", copied, nil, netip.AddrPort{}},
	} {
		if got := FindClone(t.Context(), tc.who, tc.at...); got != tc.want {
			t.Errorf("%s: %v, want %v", tc.name, got, tc.want)
		}
	}
}

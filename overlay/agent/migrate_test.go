package agent

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// Another node can take an address in use only from a virtual machine that it names.
func TestOnlyVMsMigrate(t *testing.T) {
	a, _ := start(t, newFakeEnv())
	addrs := map[string][]netip.Addr{}
	for name, tap := range map[string]string{"web": "", "vm1": "tap0"} {
		r, err := a.Attach(t.Context(), overlay.AttachRequest{Name: name, Network: "blue", Tap: overlay.Tap{Name: tap}})
		if err != nil {
			t.Fatal(err)
		}
		addrs[name] = []netip.Addr{r.Endpoint.IPv4.Addr(), r.Endpoint.IPv6.Addr()}
	}
	for _, c := range []struct {
		named, addressOf string
		left             int
	}{{"web", "web", 2}, {"", "vm1", 2}, {"vm1", "web", 2}, {"vm1", "vm1", 1}} {
		r, err := a.Release(t.Context(), overlay.ReleaseRequest{Network: blue, Addrs: addrs[c.addressOf], Move: c.named})
		left, _ := a.Endpoints(t.Context())
		if err != nil || len(left) != c.left || (r.Release != nil) != (c.left == 1) {
			t.Errorf("%+v: %+v, %v; remaining endpoints: %+v", c, r, err, left)
		}
	}
}

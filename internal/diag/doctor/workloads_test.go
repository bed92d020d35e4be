//go:build linux

package doctor

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// What is prescribed takes neither the host's own address nor gives a site's segment another
// subnet.
func TestRepairsThatWouldHarm(t *testing.T) {
	at := netip.MustParsePrefix("192.0.2.1/24")
	r := healthy()
	r.Workloads.Clashes = []Clash{{DuplicateAddress{at, "eth0", "db on n2 in network lan"}, "db"}}
	r.Workloads.Networks = []Network{{Name: "lan", Subnets: []netip.Prefix{at}, Outside: true}}
	mends := map[string]string{}
	for _, f := range Findings(r) {
		if f.Verdict != overlay.Good {
			mends[f.Name] = f.Mend
		}
	}
	if len(mends) != 2 || !strings.HasPrefix(mends["workloads' addresses"], "heddle detach db ") ||
		!strings.HasPrefix(mends["subnets"], "heddle detach NAME ") {
		t.Errorf("%q", mends)
	}
}

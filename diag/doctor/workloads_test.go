//go:build linux

package doctor

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// No fix removes the host's primary address or adds a subnet to a network on the site's segment.
func TestFixesAreNotDestructive(t *testing.T) {
	at := netip.MustParsePrefix("192.0.2.1/24")
	r := healthy()
	r.Workloads.PrimaryConflicts = []PrimaryConflict{{DuplicateAddress{at, "eth0", "db on n2 in network lan"}, "db"}}
	r.Workloads.Networks = []Network{{Name: "lan", Subnets: []netip.Prefix{at}, OnHostSegment: true}}
	fixes := map[string]string{}
	for _, f := range Findings(r) {
		if f.Verdict != overlay.Good {
			fixes[f.Name] = f.Mend
		}
	}
	if len(fixes) != 2 || !strings.HasPrefix(fixes["workloads' addresses"], "heddle detach db ") ||
		!strings.HasPrefix(fixes["subnets"], "heddle detach NAME ") {
		t.Errorf("fixes = %q, want only two `heddle detach` commands", fixes)
	}
}

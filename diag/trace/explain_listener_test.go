//go:build linux

package trace

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay/tracing"
)

// Clients cannot switch to an IP version in which the workload has no address.
func TestRemedyForOtherIPVersion(t *testing.T) {
	for _, c := range []struct {
		to, socket    string
		isSingleStack bool
		want          string
	}{
		{"10.0.0.9:80", "[::]:80", true, "make it listen on 0.0.0.0:80"},
		{"[fd00::9]:80", "0.0.0.0:80", true, "make it listen on [::]:80"},
		{"[fd00::9]:80", "0.0.0.0:80", false, "make it listen on [::]:80 too, or make the clients connect over IPv4"},
	} {
		var f failure
		f.To, f.port = netip.MustParseAddrPort(c.to), 80
		closed := &tracing.ClosedPort{Elsewhere: []netip.AddrPort{netip.MustParseAddrPort(c.socket)}, IsSingleStack: c.isSingleStack}
		if got := f.notListening(holder{report: &tracing.HolderReport{Listener: closed}}).remedy; got != c.want {
			t.Errorf("%s for %s: got %q, want %q", c.socket, c.to, got, c.want)
		}
	}
}

func TestRemedyForSidecarLeftBehind(t *testing.T) {
	closed := &tracing.ClosedPort{Open: []uint16{81}, LeftBehind: &tracing.Absence{Command: "docker restart db"}}
	vpn := holder{name: "vpn", node: holderNode{name: "n2"}, report: &tracing.HolderReport{Listener: closed}}
	if got, want := new(failure).notListening(vpn).remedy, "run `docker restart db` on n2"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

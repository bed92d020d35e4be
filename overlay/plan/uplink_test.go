package plan

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// A third-party driver's default route is not modified. heddle's route ranks after it if that
// network has a higher priority, and otherwise before it.
func TestDefaultRouteOrderWithPluginDriver(t *testing.T) {
	const red overlay.NetworkID = "7ed0000000000000000000000000000a"
	for priority, behind := range map[int]bool{-1: false, 0: false, 1: true} {
		v := view()
		v.Networks[red] = Network{Network: overlay.Network{ID: red, NetworkSpec: overlay.NetworkSpec{Name: "aside", Driver: "tester", IPv4: true}}}
		v.Local = append(v.Local, Endpoint{ID: db, Network: red, Namespace: v.Local[0].Namespace, IfName: "eth1", Priority: priority})
		found := false
		for _, r := range Build(v).Routes {
			if r.NS != v.Local[0].Namespace {
				continue
			}
			found = true
			if r.Metric > ForeignMetric != behind {
				t.Errorf("priority %d: got metric %d; the driver's is %d", priority, r.Metric, ForeignMetric)
			}
		}
		if !found {
			t.Error("there is no default route")
		}
	}
}

// The host's configuration lists the subnets of all local networks with egress, because external
// networks may overlap them.
func TestEgressListsSubnets(t *testing.T) {
	const red overlay.NetworkID = "7ed0000000000000000000000000000a"
	v := view()
	v.Networks[red] = Network{Network: overlay.Network{ID: red, VNI: overlay.MinVNI + 8, NetworkSpec: overlay.NetworkSpec{
		Name: "red", Driver: overlay.DriverOverlay, IPv4: true, Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix("192.168.1.0/24"), Gateway: netip.MustParseAddr("192.168.1.1")}},
	}}}
	v.Local = append(v.Local, Endpoint{ID: db, Network: red, Namespace: v.Local[0].Namespace, IfName: "eth1", IPs: []netip.Addr{netip.MustParseAddr("192.168.1.2")}})
	all := strings.Split(Build(v).Egress.Subnets.String(), ",")
	slices.Sort(all)
	if want := []string{"10.20.0.0/24", "192.168.1.0/24", "fd00:20::/64"}; !slices.Equal(all, want) {
		t.Errorf("egress subnets = %q, want %q", all, want)
	}
}

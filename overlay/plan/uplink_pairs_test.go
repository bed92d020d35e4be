package plan

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// uplinkAddrs plans overlays with the given VNIs, and returns the IPv4 addresses of each uplink,
// the host's first.
func uplinkAddrs(vnis ...uint32) map[uint32][]netip.Addr {
	v := view()
	blue := v.Networks[blue]
	v.Networks, v.Local = map[overlay.NetworkID]Network{}, nil
	owners := map[datapath.Owner]uint32{}
	for _, vni := range vnis {
		n := blue
		n.ID, n.VNI = overlay.NetworkID(fmt.Sprintf("%032x", vni)), vni
		n.Linger = true
		v.Networks[n.ID] = n
		owners[datapath.Owner(n.ID)] = vni
	}
	out := map[uint32][]netip.Addr{}
	for _, a := range Build(v).Addresses {
		if a.Prefix.Bits() == 31 {
			out[owners[a.Owner]] = append(out[owners[a.Owner]], a.Prefix.Addr())
		}
	}
	return out
}

// No VNI gives an uplink a reserved address or one that a cloud provider uses.
func TestUplinksAvoidReservedAddresses(t *testing.T) {
	for i := range uint32(maxUplinks) {
		v := map[overlay.NetworkID]Network{blue: {Network: overlay.Network{ID: blue, VNI: overlay.MinVNI + i}}}
		first := nthAddr(uplinkPool4, 2*uplinkPairs(v)[blue])
		for _, a := range []netip.Addr{first, first.Next()} {
			for _, p := range []string{"169.254.0.0/24", "169.254.169.0/24", "169.254.170.0/24", "169.254.255.0/24"} {
				if netip.MustParsePrefix(p).Contains(a) || !uplinkPool4.Contains(a) {
					t.Fatalf("the uplink of VNI %d has %s", overlay.MinVNI+i, a)
				}
			}
		}
	}
}

// A network whose pair is reserved gets another one, without displacing an existing network.
func TestUplinksKeepTheirAddresses(t *testing.T) {
	const metadata = overlay.MinVNI + 5375 // would map to 169.254.169.254/31
	for vni, want := range map[uint32]string{
		overlay.MinVNI: "169.254.128.0", metadata - 128: "169.254.168.254", metadata + 129: "169.254.171.0", metadata: "169.254.233.254",
		metadata + maxUplinks/2: "169.254.233.254",
	} {
		if got := uplinkAddrs(vni)[vni]; len(got) != 2 || got[0].String() != want || got[1] != got[0].Next() {
			t.Errorf("VNI %d has %v, want %s and the next", vni, got, want)
		}
	}
	both := uplinkAddrs(metadata, metadata+maxUplinks/2)
	if got := both[metadata+maxUplinks/2]; len(got) != 2 || got[0].String() != "169.254.233.254" {
		t.Errorf("an existing network was displaced to %v", got)
	}
	if got := both[metadata]; len(got) != 2 || slices.Contains(both[metadata+maxUplinks/2], got[0]) {
		t.Errorf("two networks share %v", got)
	}
}

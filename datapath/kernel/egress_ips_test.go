package kernel

import (
	"errors"
	"net"
	"net/netip"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// The host stops translating for an egress IP before the network does. In between, a packet must not
// leave with its intermediate address, which a firewall may masquerade.
func TestUntranslatedEgressIsDropped(t *testing.T) {
	h := newHost(t)
	path := hostPath(h)
	ip(t, path, "link", "set", "lo", "up")
	addr := netip.MustParseAddr
	e := datapath.EgressIPs{
		Sources: []datapath.UplinkSource{
			{Inner: addr("247.103.255.1"), Source: addr("192.0.2.1")}, {Inner: addr("fd00:66::1"), Source: addr("2001:db8::1")},
		},
		Pools: []netip.Prefix{netip.MustParsePrefix("247.103.255.0/24"), netip.MustParsePrefix("fd00:66::/64")},
	}
	must(t, h.Apply(t.Context(), datapath.SetTable{Table: e}))
	for from, want := range map[string]error{
		"247.103.255.1": nil, "247.103.255.2": unix.EPERM, "fd00:66::1": nil, "fd00:66::2": unix.EPERM,
	} {
		ip(t, path, "addr", "add", from, "dev", "lo", "nodad") // a datagram to it also comes from it
		waitFor(t, from+" is a local address", func() bool {
			return strings.Contains(ip(t, path, "route", "show", "table", "all"), "local "+from+" ")
		})
		mustInNetns(t, path, func() error {
			c, err := net.ListenUDP("udp", nil)
			if err != nil {
				return err
			}
			defer c.Close()
			if _, err := c.WriteToUDPAddrPort(nil, netip.AddrPortFrom(addr(from), 9)); !errors.Is(err, want) {
				t.Errorf("a datagram from %s: got %v, want %v", from, err, want)
			}
			return nil
		})
	}
}

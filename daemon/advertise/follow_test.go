package advertise

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay/agent/store"
)

func TestFollow(t *testing.T) {
	ip := netip.MustParseAddr
	one := func(advertise, data string) store.Addresses {
		return store.Addresses{Advertise: ip(advertise), DataPath: ip(data), Listen: netip.IPv6Unspecified(), Link: "eth0", DataLink: "eth1"}
	}
	onVPN := func(a string) store.Addresses {
		return store.Addresses{Advertise: ip(a), DataPath: ip(a), Link: "vpn0", DataLink: "vpn0", LinkVirtual: true, DataLinkVirtual: true}
	}
	for _, tc := range []struct {
		name string
		at   store.Addresses
		host []Candidate
		want store.Addresses
	}{
		{"nothing has changed", one("192.0.2.1", "198.51.100.1"), []Candidate{nic("eth0", ip("192.0.2.1")), nic("eth1", ip("198.51.100.1"))}, one("192.0.2.1", "198.51.100.1")},
		{"a new address on each link", one("192.0.2.1", "198.51.100.1"), []Candidate{nic("eth0", ip("192.0.2.9")), nic("eth1", ip("198.51.100.9"))}, one("192.0.2.9", "198.51.100.9")},
		{"additional address", one("192.0.2.1", "192.0.2.1"), []Candidate{nic("eth0", ip("192.0.2.1")), nic("eth0", ip("192.0.2.9"))}, store.Addresses{
			Advertise: ip("192.0.2.1"), DataPath: ip("192.0.2.1"), Listen: netip.IPv6Unspecified(), Link: "eth0", DataLink: "eth0",
		}},
		{"removed without a replacement", one("192.0.2.1", "198.51.100.1"), []Candidate{nic("eth1", ip("198.51.100.1")), nic("eth2", ip("203.0.113.1"))}, one("192.0.2.1", "198.51.100.1")},
		{"address family is kept", one("2001:db8::1", "198.51.100.1"), []Candidate{nic("eth0", ip("192.0.2.9")), nic("eth0", ip("2001:db8::9")), nic("eth1", ip("198.51.100.1"))}, one("2001:db8::9", "198.51.100.1")},
		{"only address moves to another link", one("192.0.2.1", "192.0.2.1"), []Candidate{nic("bond0", ip("192.0.2.1"))}, store.Addresses{
			Advertise: ip("192.0.2.1"), DataPath: ip("192.0.2.1"), Listen: netip.IPv6Unspecified(), Link: "bond0", DataLink: "bond0",
		}},
		{
			"listen address follows",
			store.Addresses{Advertise: ip("192.0.2.1"), DataPath: ip("192.0.2.1"), Listen: ip("192.0.2.1"), Link: "eth0", DataLink: "eth0"},
			[]Candidate{nic("eth0", ip("192.0.2.9"))},
			store.Addresses{Advertise: ip("192.0.2.9"), DataPath: ip("192.0.2.9"), Listen: ip("192.0.2.9"), Link: "eth0", DataLink: "eth0"},
		},
		{"a tunnel is not a replacement", one("192.0.2.1", "198.51.100.1"), []Candidate{tunnel("vpn0", ip("100.64.0.1"))}, one("192.0.2.1", "198.51.100.1")},
		{"the VPN is down", onVPN("100.64.0.1"), []Candidate{nic("eth0", ip("192.0.2.1"))}, onVPN("100.64.0.1")},
		{"a new address on the VPN", onVPN("100.64.0.1"), []Candidate{nic("eth0", ip("192.0.2.1")), tunnel("vpn0", ip("100.64.0.9"))}, onVPN("100.64.0.9")},
		{
			"listen and data-path addresses follow behind 1:1 NAT",
			store.Addresses{Advertise: ip("203.0.113.1"), DataPath: ip("192.0.2.1"), Listen: ip("192.0.2.1"), Underlay: ip("192.0.2.1"), DataLink: "eth0"},
			[]Candidate{nic("eth0", ip("192.0.2.9"))},
			store.Addresses{Advertise: ip("203.0.113.1"), DataPath: ip("192.0.2.9"), Listen: ip("192.0.2.9"), Underlay: ip("192.0.2.9"), DataLink: "eth0"},
		},
		{
			"external address is kept behind 1:1 NAT",
			store.Addresses{Advertise: ip("203.0.113.1"), DataPath: ip("203.0.113.1"), Underlay: ip("192.0.2.1"), DataLink: "eth0"},
			[]Candidate{nic("eth0", ip("192.0.2.9"))},
			store.Addresses{Advertise: ip("203.0.113.1"), DataPath: ip("203.0.113.1"), Underlay: ip("192.0.2.9"), DataLink: "eth0"},
		},
	} {
		if got := Follow(tc.at, tc.host); got != tc.want {
			t.Errorf("%s: %+v, want %+v", tc.name, got, tc.want)
		}
	}
}

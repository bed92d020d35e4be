package advertise

import (
	"net/netip"
	"strings"
	"testing"
)

func nic(link string, a netip.Addr) Candidate {
	return Candidate{Link: link, Addr: a, Bits: min(a.BitLen()-8, 64)}
}

func tunnel(link string, a netip.Addr) Candidate {
	return Candidate{Link: link, Addr: a, Bits: a.BitLen(), Virtual: true}
}

func TestChoose(t *testing.T) {
	at := func(pairs ...string) (all []Candidate) {
		for i := 0; i < len(pairs); i += 2 {
			all = append(all, nic(pairs[i], netip.MustParseAddr(pairs[i+1])))
		}
		return all
	}
	two := at("eth0", "192.0.2.1", "eth1", "198.51.100.1", "eth1", "2001:db8::1")
	cases := []struct {
		name    string
		value   string
		all     []Candidate
		want    string
		wantErr []string // substrings of the error
	}{
		{"the only address", "", at("eth0", "192.0.2.1"), "192.0.2.1", nil},
		{"IPv4 before IPv6", "", at("eth0", "2001:db8::1", "eth0", "192.0.2.1"), "192.0.2.1", nil},
		{"only IPv6", "", at("eth0", "2001:db8::1"), "2001:db8::1", nil},
		{"none", "", nil, "", []string{"no global address", "--advertise-addr"}},
		{"two", "", two, "", []string{"`heddle init --advertise-addr 192.0.2.1` (eth0)", "`heddle init --advertise-addr 198.51.100.1` (eth1)"}},
		{"a tunnel is not guessed", "", append(at("eth0", "192.0.2.1"), tunnel("vpn0", netip.MustParseAddr("100.64.0.1"))), "192.0.2.1", nil},
		{"by address", "198.51.100.1", two, "198.51.100.1", nil},
		{"by IPv6 address", "2001:db8::1", two, "2001:db8::1", nil},
		{"by interface", "eth1", two, "198.51.100.1", nil},
		{"unknown interface", "eth7", two, "", []string{"eth7", "192.0.2.1 (eth0)"}},
		{"address of another host", "192.0.2.9", two, "", []string{"192.0.2.9", "not an address of this host"}},
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			got, err := resolveFlag("init", "--advertise-addr", tc.value, tc.all)
			if len(tc.wantErr) == 0 {
				if err != nil || got.String() != tc.want {
					t.Fatalf("got %v, %v; want %s", got, err, tc.want)
				}
				return
			}
			if err == nil {
				t.Fatalf("got %v, want an error", got)
			}
			for _, s := range tc.wantErr {
				if !strings.Contains(err.Error(), s) {
					t.Errorf("error %q lacks %q", err, s)
				}
			}
		})
	}
}

func TestChooseAllAddresses(t *testing.T) {
	ip := netip.MustParseAddr
	host := []Candidate{nic("eth0", ip("192.0.2.1")), nic("eth1", ip("198.51.100.1")), nic("eth1", ip("2001:db8::1"))}
	host = append(host, tunnel("vpn0", ip("100.64.0.1")), tunnel("vpn0", ip("fd7a::1")), tunnel("lo", ip("203.0.113.9")))
	ipv6 := true
	for _, tc := range []struct {
		name                          string
		r                             Request
		advertise, dataPath, underlay string
		wantErr                       string
	}{
		{"found by connecting to a manager", Request{Default: ip("192.0.2.1")}, "192.0.2.1", "192.0.2.1", "", ""},
		{"behind 1:1 NAT", Request{Default: ip("192.0.2.1"), Advertise: "203.0.113.1"}, "203.0.113.1", "203.0.113.1", "192.0.2.1", ""},
		{"separate data path", Request{Default: ip("192.0.2.1"), DataPath: "eth1"}, "192.0.2.1", "198.51.100.1", "", ""},
		{"the cluster's family", Request{Default: ip("192.0.2.1"), IPv6: &ipv6}, "192.0.2.1", "2001:db8::1", "", ""},
		{"init on a VPN", Request{Advertise: "100.64.0.1"}, "100.64.0.1", "100.64.0.1", "", ""},
		{"join through a VPN", Request{Default: ip("100.64.0.1")}, "100.64.0.1", "100.64.0.1", "", ""},
		{"the data path stays in the VPN", Request{Default: ip("100.64.0.1"), IPv6: &ipv6}, "100.64.0.1", "fd7a::1", "", ""},
		{"loopback", Request{Default: ip("192.0.2.1"), Seen: ip("192.0.2.1"), Advertise: "lo"}, "203.0.113.9", "203.0.113.9", "", ""},
		{"NAT address on loopback", Request{Default: ip("192.0.2.1"), Seen: ip("203.0.113.9"), Advertise: "203.0.113.9"}, "203.0.113.9", "203.0.113.9", "192.0.2.1", ""},
		{"brackets", Request{Advertise: "[2001:db8::1]", Listen: "[::]", DataPath: "[fd7a::1]"}, "2001:db8::1", "fd7a::1", "", ""},
		{"init behind 1:1 NAT", Request{Advertise: "203.0.113.1"}, "203.0.113.1", "203.0.113.1", "198.51.100.1", ""},
		{"NAT address in both flags", Request{Advertise: "203.0.113.1", DataPath: "203.0.113.1"}, "203.0.113.1", "203.0.113.1", "198.51.100.1", ""},
		{"NAT with a separate data path", Request{Advertise: "203.0.113.1", DataPath: "vpn0"}, "203.0.113.1", "100.64.0.1", "100.64.0.1", ""},
		{"IPv4 NAT, joining over IPv6", Request{Default: ip("2001:db8::1"), Advertise: "203.0.113.1"}, "203.0.113.1", "203.0.113.1", "198.51.100.1", ""},
		{"a neighbor's address", Request{Advertise: "192.0.2.11"}, "", "", "", "not an address of this host"},
		{"no route", Request{Advertise: "2001:db8:9::1"}, "", "", "", "not an address of this host"},
		{"unspecified", Request{Advertise: "0.0.0.0"}, "", "", "", "not an address of this host"},
		{"init with several", Request{Command: "init"}, "", "", "", "2 addresses to choose from"},
	} {
		tc.r.Source = func(to netip.Addr) netip.Addr { return map[bool]netip.Addr{true: ip("198.51.100.1")}[to.Is4()] }
		a, err := Choose(tc.r, host)
		if tc.wantErr != "" {
			if err == nil || !strings.Contains(err.Error(), tc.wantErr) {
				t.Errorf("%s: %+v, %v; want %q", tc.name, a, err, tc.wantErr)
			}
			continue
		}
		underlay := ""
		if a.Underlay.IsValid() {
			underlay = a.Underlay.String()
		}
		if err != nil || a.Advertise != ip(tc.advertise) || a.DataPath != ip(tc.dataPath) || underlay != tc.underlay {
			t.Errorf("%s: %+v, %v", tc.name, a, err)
		}
	}
}

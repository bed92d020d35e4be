package advertise

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
)

func parseAll(list string) (all []netip.Addr) {
	for s := range strings.FieldsSeq(list) {
		all = append(all, netip.MustParseAddr(s))
	}
	return all
}

func TestChooseByName(t *testing.T) {
	own := parseAll("10.0.0.2 2001:db8::2")
	dual := []Candidate{nic("eth0", own[0]), nic("eth0", own[1])}
	for _, c := range []struct {
		name, resolved string
		host           []Candidate
		ipv6           bool
		want           string // the advertised and the local address, or a part of the error
	}{
		{"local", "10.0.0.2", dual, false, "10.0.0.2 10.0.0.2"},
		{"behind NAT", "203.0.113.1", dual, false, "203.0.113.1 10.0.0.2"},
		{"local before translated", "9.9.9.9 ::ffff:10.0.0.2", dual, false, "10.0.0.2 10.0.0.2"},
		{"an IPv4 cluster", "2001:db8::2 203.0.113.1", dual, false, "203.0.113.1 10.0.0.2"},
		{"an IPv6 cluster", "10.0.0.2 2001:db8::2", dual, true, "2001:db8::2 2001:db8::2"},
		{"a family that the host lacks", "203.0.113.1 2001:db8::2", dual[1:], false, "2001:db8::2 2001:db8::2"},
		{"loopback is skipped", "127.0.1.1 10.0.0.2", dual, false, "10.0.0.2 10.0.0.2"},
		{"only loopback", "127.0.1.1 ::1", dual, false, "resolves only to [127.0.1.1 ::1]"},
		{"a neighbour", "10.0.0.3", dual, false, "Home.test resolves to 10.0.0.3: invalid"},
		{"unknown", "", dual, false, "not a DNS name that resolves (no such host)"},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := Request{Advertise: "Home.test", IPv6: &c.ipv6, AnyFamily: true}
			r.Source = func(to netip.Addr) netip.Addr {
				if same := ofFamily(c.host, to.Is6()); len(same) > 0 {
					return same[0].Addr
				}
				return netip.Addr{}
			}
			got, err := ChooseByName(r, c.host, func(string) ([]netip.Addr, error) {
				if c.resolved == "" {
					return nil, errors.New("no such host")
				}
				return parseAll(c.resolved), nil
			})
			if err != nil && !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}
			if err == nil && (fmt.Sprint(got.Advertise, got.Local()) != c.want || got.Host != "home.test") {
				t.Errorf("got %+v, want %q", got, c.want)
			}
		})
	}
}

func TestHostWithoutTheDataPathFamily(t *testing.T) {
	own, bridge := netip.MustParseAddr("2001:db8::2"), netip.MustParseAddr("172.17.0.1")
	host := []Candidate{tunnel("docker0", bridge), nic("eth0", own)}
	r := Request{Default: own, IPv6: new(bool)}
	if got, err := Choose(r, host); err == nil {
		t.Errorf("without AnyFamily, got %+v", got)
	}

	r.AnyFamily = true
	if got, err := Choose(r, host); err != nil || got.DataPath != own {
		t.Errorf("got %+v, %v; want the data path at %s", got, err, own)
	}
	r.DataPath = "docker0"
	if got, err := Choose(r, host); err != nil || got.DataPath != bridge {
		t.Errorf("got %+v, %v; want the data path that was given", got, err)
	}
}

func TestFurther(t *testing.T) {
	host := []Candidate{tunnel("vpn0", netip.MustParseAddr("100.64.0.1"))}
	for i, addrs := range []string{"10.0.0.1 fd00::1", "10.0.1.1 10.0.1.2 fd01::1 fd01::2", "10.0.2.1"} {
		for _, a := range parseAll(addrs) {
			host = append(host, nic(fmt.Sprint("eth", i), a))
		}
	}
	for _, c := range []struct {
		name, advertise, listen string
		isNATed                 bool
		want                    string
	}{
		{"reachable", "10.0.1.2", "", false, "[fd01::1 10.0.0.1 fd00::1 10.0.2.1]"},
		{"1:1 NAT", "203.0.113.1", "", false, "[fd01::1 10.0.0.1 fd00::1 10.0.2.1]"},
		{"NATed", "", "", true, "[10.0.1.2 fd01::1 10.0.0.1 fd00::1]"},
		{"in a VPN", "vpn0", "", false, "[]"},
		{"listens on one address", "10.0.1.2", "10.0.1.2", false, "[]"},
		{"listens on IPv4", "10.0.1.2", "0.0.0.0", false, "[10.0.0.1 10.0.2.1]"},
	} {
		r := Request{Default: netip.MustParseAddr("10.0.1.2"), Advertise: c.advertise, Listen: c.listen}
		addrs, err := Choose(r, host)
		if got := fmt.Sprint(Further(addrs, host, c.isNATed)); err != nil || got != c.want {
			t.Errorf("%s: got %s, %v; want %s", c.name, got, err, c.want)
		}
	}
}

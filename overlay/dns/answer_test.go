package dns

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/services"
)

const blue, private = overlay.NetworkID("b0"), overlay.NetworkID("c0")

func ips(all ...string) (out []netip.Addr) {
	for _, s := range all {
		out = append(out, netip.MustParseAddr(s))
	}
	return out
}

func networkOf(id overlay.NetworkID, name, prefix string, internal bool) zone.Network {
	p := netip.MustParsePrefix(prefix)
	return zone.Network{Network: overlay.Network{ID: id, NetworkSpec: overlay.NetworkSpec{Name: name, Internal: internal, Subnets: []overlay.Subnet{
		{Prefix: p, Gateway: p.Addr().Next()}, {Prefix: netip.MustParsePrefix("fd00::/64"), Gateway: netip.MustParseAddr("fd00::1")},
	}}}}
}

func localEndpoint(id string, n overlay.NetworkID, workload string, at ...string) zone.Endpoint {
	return zone.Endpoint{ID: overlay.EndpointID(id), Network: n, Workload: workload, IPs: ips(at...), Published: true, Namespace: datapath.NS{Path: workload}}
}

// input returns a network with egress that has workload "here", and an internal one that has
// "isolated".
func input() zone.Input {
	b, w := networkOf(blue, "blue", "10.1.0.0/24", false), networkOf(private, "private", "10.3.0.0/24", true)
	var many []services.Backend
	for i := range 200 {
		many = append(many, services.Backend{Workload: fmt.Sprintf("m%d", i), IPs: ips(fmt.Sprintf("10.1.0.%d", i)), Active: true})
	}
	b.Services = []*services.Service{
		{Service: overlay.Service{ServiceSpec: overlay.ServiceSpec{
			Name: "web", Mode: overlay.ModeVIP, VIPs: ips("10.1.0.200"), Ports: []overlay.ServicePort{{Name: "http", Proto: "tcp", Port: 80, Target: 8080}},
		}}, Backends: []services.Backend{{Workload: "w1", IPs: ips("10.1.0.21"), Active: true}, {Workload: "w2", IPs: ips("10.1.0.22")}}},
		{Service: overlay.Service{ServiceSpec: overlay.ServiceSpec{Name: "many", Mode: overlay.ModeDNSRR}}, Backends: many},
	}
	return zone.Input{Self: "a1", Networks: []zone.Network{b, w}, Local: []zone.Endpoint{
		localEndpoint("1", blue, "here", "10.1.0.5", "fd00::5"), localEndpoint("2", blue, "four", "10.1.0.6"), localEndpoint("5", blue, "api.v2", "10.1.0.8"), localEndpoint("3", private, "isolated", "10.3.0.5"),
		{ID: "4", Network: blue, Workload: "host", IPs: ips("10.1.0.7"), Host: true, Published: true},
	}}
}

func clientOf(in zone.Input, n overlay.NetworkID, ip string) *zone.Client {
	return (*zone.Table)(nil).Next(in).Client(n, netip.MustParseAddr(ip))
}

// summarize returns a reply's code, its sorted answers and the types of its other records.
func summarize(t *testing.T, reply []byte, action outcome) string {
	t.Helper()
	if action != replied {
		return map[outcome]string{drop: "dropped", forward: "forwarded"}[action]
	}
	var m msg.Msg
	if err := m.Unpack(reply); err != nil {
		t.Fatalf("the reply does not unpack: %v in %x", err, reply)
	}
	var out []string
	for _, rr := range m.Answer {
		words := strings.Fields(rr.String()) // name ttl class kind data
		out = append(out, strings.Join(words[3:], " "))
		if rr.Header().Ttl > 5 {
			t.Errorf("%s has a TTL of %d s", rr, rr.Header().Ttl)
		}
	}
	slices.Sort(out)
	out = append([]string{msg.RcodeToString[m.Rcode]}, out...)
	for _, rr := range m.Ns {
		out = append(out, "+"+msg.TypeToString[rr.Header().Rrtype])
	}
	for _, rr := range m.Extra {
		out = append(out, "+"+msg.TypeToString[rr.Header().Rrtype])
	}
	if m.Truncated {
		out = append(out, "truncated")
	}
	return strings.Join(out, " ")
}

func TestAnswers(t *testing.T) {
	table := (*zone.Table)(nil).Next(input())
	web, isolated := table.Client(blue, netip.MustParseAddr("10.1.0.5")), table.Client(private, netip.MustParseAddr("10.3.0.5"))
	host := table.Client(blue, netip.MustParseAddr("10.1.0.7"))
	partial := input()
	partial.Networks[0].Fetching = true
	for _, tc := range []struct {
		name   string
		kind   uint16
		client *zone.Client
		want   string
	}{
		{"here.", msg.TypeA, web, "NOERROR A 10.1.0.5"},
		{"HERE.Blue.Heddle.Internal.", msg.TypeAAAA, web, "NOERROR AAAA fd00::5"},
		{"here.heddle.internal.", msg.TypeANY, web, "NOERROR A 10.1.0.5 AAAA fd00::5"},
		{"four.", msg.TypeAAAA, web, "NOERROR"},
		{"four.heddle.internal.", msg.TypeAAAA, web, "NOERROR +SOA"},
		{"four.", msg.TypeMX, web, "NOERROR"},
		{"nobody.heddle.internal.", msg.TypeA, web, "NXDOMAIN +SOA"},
		{"heddle.internal.", msg.TypeSOA, web, "NOERROR +SOA"},
		{"blue.heddle.internal.", msg.TypeNS, web, "NOERROR +SOA"},
		{"blue.heddle.internal.", msg.TypeA, web, "NXDOMAIN +SOA"},
		{"blue.heddle.internal.", msg.TypeAAAA, web, "NXDOMAIN +SOA"},
		{"blue.heddle.internal.", msg.TypeA, host, "NOERROR +SOA"},
		{"private.heddle.internal.", msg.TypeA, isolated, "NOERROR +SOA"},
		{"heddle.internal.", msg.TypeA, web, "NOERROR +SOA"},
		{"_tcp.web.heddle.internal.", msg.TypeSRV, web, "NOERROR +SOA"},
		{"v2.heddle.internal.", msg.TypeNS, web, "NOERROR +SOA"},
		{"v2.heddle.internal.", msg.TypeA, web, "NXDOMAIN +SOA"},
		{"blue.heddle.internal.", msg.TypeA, isolated, "NXDOMAIN +SOA"},
		{"private.", msg.TypeA, isolated, "NOERROR"},
		{"3.10.in-addr.arpa.", msg.TypePTR, isolated, "NOERROR"},
		{"0.0.0.0.0.D.f.ip6.arpa.", msg.TypePTR, isolated, "NOERROR"},
		{"1.10.in-addr.arpa.", msg.TypePTR, isolated, "NXDOMAIN"},
		{"in-addr.arpa.", msg.TypePTR, isolated, "NXDOMAIN"},
		{"0.1.10.in-addr.arpa.", msg.TypePTR, web, "forwarded"},
		{"nobody.", msg.TypeA, web, "forwarded"},
		{"example.com.", msg.TypeA, web, "forwarded"},
		{"notheddle.internal.", msg.TypeA, web, "forwarded"},
		{"example.com.", msg.TypeA, isolated, "NXDOMAIN"},
		{"example.com.", msg.TypeA, host, "REFUSED"},
		{"here.", msg.TypeA, host, "NOERROR A 10.1.0.5"},
		{"here.heddle.internal.", msg.TypeA, isolated, "NXDOMAIN +SOA"},
		{".", msg.TypeNS, web, "forwarded"},
		{"5.0.1.10.in-addr.arpa.", msg.TypePTR, web, "NOERROR PTR here.blue.heddle.internal."},
		{"5.0.1.10.in-addr.arpa.", msg.TypePTR, isolated, "NXDOMAIN"},
		{"5.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.D.f.ip6.arpa.", msg.TypePTR, web, "NOERROR PTR here.blue.heddle.internal."},
		{"99.0.1.10.in-addr.arpa.", msg.TypePTR, web, "NXDOMAIN"},
		{"5.0.1.10.in-addr.arpa.", msg.TypeA, web, "NOERROR"},
		{"9.9.9.9.in-addr.arpa.", msg.TypePTR, web, "forwarded"},
		{"web.", msg.TypeA, web, "NOERROR A 10.1.0.200"},
		{"tasks.web.", msg.TypeA, web, "NOERROR A 10.1.0.21"},
		{"_http._tcp.web.", msg.TypeSRV, web, "NOERROR SRV 0 1 80 web.blue.heddle.internal. +A"},
		{"_HTTP._TCP.tasks.web.blue.heddle.internal.", msg.TypeSRV, web, "NOERROR SRV 0 1 8080 w1.blue.heddle.internal. +A"},
		{"_http._tcp.web.", msg.TypeA, web, "NOERROR"},
		{"_https._tcp.web.heddle.internal.", msg.TypeSRV, web, "NXDOMAIN +SOA"},
		{"_sip._udp.example.com.", msg.TypeSRV, web, "forwarded"},
		{"here.", msg.TypeAXFR, web, "REFUSED"},
		{"nobody.heddle.internal.", msg.TypeA, clientOf(partial, blue, "10.1.0.5"), "SERVFAIL"},
		{"nobody.blue.", msg.TypeA, clientOf(partial, blue, "10.1.0.5"), "SERVFAIL"},
		{"nobody.", msg.TypeA, clientOf(partial, blue, "10.1.0.5"), "SERVFAIL"},
		{"99.0.1.10.in-addr.arpa.", msg.TypePTR, clientOf(partial, blue, "10.1.0.5"), "SERVFAIL"},
		{"four.", msg.TypeA, clientOf(partial, blue, "10.1.0.5"), "NOERROR A 10.1.0.6"},
		{"example.com.", msg.TypeA, clientOf(partial, blue, "10.1.0.5"), "forwarded"},
	} {
		raw, err := new(msg.Msg).SetQuestion(tc.name, tc.kind).Pack()
		if err != nil {
			t.Fatal(err)
		}
		reply, _, action := answer(tc.client, raw, true)
		if got := summarize(t, reply, action); got != tc.want {
			t.Errorf("%s %s: %s, want %s", tc.name, msg.TypeToString[tc.kind], got, tc.want)
		}
	}
}

// A reply fits the client's size limit, and has TC set if it was truncated.
func TestRepliesFit(t *testing.T) {
	web := clientOf(input(), blue, "10.1.0.5")
	for _, tc := range []struct {
		udp     bool
		edns    uint16
		maxSize int
		all     bool
	}{{true, 0, 512, false}, {true, 300, 512, false}, {true, 1000, 1000, false}, {true, 65535, maxUDPSize, false}, {false, 0, maxTCPSize, true}} {
		q := new(msg.Msg).SetQuestion("many.", msg.TypeA)
		if tc.edns > 0 {
			q.SetEdns0(tc.edns, true)
		}
		raw, _ := q.Pack()
		reply, _, action := answer(web, raw, tc.udp)
		var m msg.Msg
		if err := m.Unpack(reply); err != nil || action != replied {
			t.Fatal(err, action)
		}
		if len(reply) > tc.maxSize || len(reply) < tc.maxSize-60 && !tc.all || m.Truncated == tc.all || tc.all && len(m.Answer) != 200 {
			t.Errorf("%+v: %d bytes, %d answers, truncated=%v", tc, len(reply), len(m.Answer), m.Truncated)
		}
		if opt := m.IsEdns0(); (opt != nil) != (tc.edns > 0) || opt != nil && !opt.Do() {
			t.Errorf("%+v: EDNS is %v", tc, opt)
		}
	}
}

func TestAddressesAreShuffled(t *testing.T) {
	web := clientOf(input(), blue, "10.1.0.5")
	raw, _ := new(msg.Msg).SetQuestion("many.", msg.TypeA).Pack()
	first := map[string]bool{}
	for range 50 {
		reply, _, _ := answer(web, raw, false)
		var m msg.Msg
		if err := m.Unpack(reply); err != nil {
			t.Fatal(err)
		}
		first[m.Answer[0].String()] = true
	}
	if len(first) < 10 {
		t.Errorf("only %d of 200 addresses came first in 50 replies", len(first))
	}
}

func TestMalformedQueries(t *testing.T) {
	web := clientOf(input(), blue, "10.1.0.5")
	good, _ := new(msg.Msg).SetQuestion("here.", msg.TypeA).Pack()
	change := func(f func(b []byte) []byte) []byte { return f(slices.Clone(good)) }
	edns := new(msg.Msg).SetQuestion("here.", msg.TypeA).SetEdns0(1232, false)
	edns.IsEdns0().SetVersion(1)
	newerEDNS, _ := edns.Pack()
	chaos := new(msg.Msg).SetQuestion("version.bind.", msg.TypeTXT)
	chaos.Question[0].Qclass = msg.ClassCHAOS
	chaosQuery, _ := chaos.Pack()
	for action, tc := range map[string]struct {
		raw  []byte
		want string
	}{
		"empty message":                {nil, "dropped"},
		"truncated header":             {good[:11], "dropped"},
		"a reply":                      {change(func(b []byte) []byte { b[2] |= 0x80; return b }), "dropped"},
		"header only":                  {good[:12], "FORMERR"},
		"truncated name":               {good[:14], "FORMERR"},
		"an unterminated name":         {change(func(b []byte) []byte { b[12] = 63; return b }), "FORMERR"},
		"a compression loop":           {change(func(b []byte) []byte { b[12], b[13] = 0xc0, 12; return b }), "FORMERR"},
		"two questions":                {change(func(b []byte) []byte { b[5] = 2; return append(b, b[12:]...) }), "FORMERR"},
		"no question":                  {change(func(b []byte) []byte { b[5] = 0; return b }), "FORMERR"},
		"query with an answer section": {change(func(b []byte) []byte { b[7] = 1; return b }), "FORMERR"},
		"a huge record count":          {change(func(b []byte) []byte { b[10], b[11] = 0xff, 0xff; return b }), "FORMERR"},
		"an update":                    {change(func(b []byte) []byte { b[2] = msg.OpcodeUpdate << 3; return b }), "NOTIMP"},
		"a newer EDNS version":         {newerEDNS, "BADVERS +OPT"},
		"another class":                {chaosQuery, "REFUSED"},
	} {
		reply, _, out := answer(web, tc.raw, true)
		if got := summarize(t, reply, out); got != tc.want && !(tc.want == "BADVERS +OPT" && got == "BADSIG +OPT") { // both names have code 16
			t.Errorf("%s: %s, want %s", action, got, tc.want)
		}
		if out == replied && (reply[0] != tc.raw[0] || reply[1] != tc.raw[1]) {
			t.Errorf("%s: the reply has a different ID", action)
		}
	}
}

// For any input, the reply is well-formed, survives a round trip, fits the size limit and matches
// the query.
func FuzzAnswer(f *testing.F) {
	table := (*zone.Table)(nil).Next(input())
	web := table.Client(blue, netip.MustParseAddr("10.1.0.5"))
	for _, name := range []string{"here.", "many.", "_http._tcp.web.", "5.0.1.10.in-addr.arpa.", "nobody.heddle.internal.", `a\.b\000c.heddle.internal.`} {
		for _, kind := range []uint16{msg.TypeA, msg.TypeANY, msg.TypeSRV, msg.TypePTR} {
			raw, err := new(msg.Msg).SetQuestion(name, kind).SetEdns0(1232, true).Pack()
			if err != nil {
				f.Fatal(err)
			}
			f.Add(raw, true)
			f.Add(raw[:len(raw)-3], false)
		}
	}
	f.Fuzz(func(t *testing.T, raw []byte, udp bool) {
		reply, q, action := answer(web, raw, udp)
		var query msg.Msg
		wellFormed := query.Unpack(raw) == nil
		switch action {
		case forward:
			if !wellFormed || len(query.Question) != 1 {
				t.Fatalf("a malformed query was forwarded: %x", raw)
			}
			return
		case drop:
			if wellFormed && !query.Response {
				t.Fatalf("a valid query was dropped: %s", &query)
			}
			return
		}
		var m msg.Msg
		if err := m.Unpack(reply); err != nil {
			t.Fatalf("%x does not unpack: %v", reply, err)
		}
		if len(reply) > q.maxReplySize || !m.Response || m.Id != uint16(raw[0])<<8|uint16(raw[1]) {
			t.Fatalf("%d bytes of %d: %s", len(reply), q.maxReplySize, &m)
		}
		if m.Rcode != msg.RcodeFormatError && m.Rcode != msg.RcodeNotImplemented && (!wellFormed || len(m.Question) != 1 || m.Question[0] != query.Question[0]) {
			t.Fatalf("the reply does not match the query: %s\n%s", &query, &m)
		}
		m.Compress = true
		again, err := m.Pack()
		var n msg.Msg
		if err != nil || n.Unpack(again) != nil || n.String() != m.String() {
			t.Fatalf("the reply changed in a round trip: %v\n%s\n%s", err, &m, &n)
		}
	})
}

// parseReverse is the inverse of the library's ReverseAddr.
func FuzzParseReverse(f *testing.F) {
	f.Add([]byte{10, 1, 0, 5}, "5.0.1.10.in-addr.arpa")
	f.Add(netip.MustParseAddr("fd00::5").AsSlice(), "x.ip6.arpa")
	f.Fuzz(func(t *testing.T, b []byte, name string) {
		if ip, ok := netip.AddrFromSlice(b); ok && !ip.Is4In6() {
			arpa, err := msg.ReverseAddr(ip.String())
			if err != nil {
				t.Fatal(err)
			}
			if got, ok := parseReverse(strings.TrimSuffix(arpa, ".")); !ok || got != ip {
				t.Fatalf("%s is %s, want %s", arpa, got, ip)
			}
		}
		if ip, ok := parseReverse(name); ok && !ip.Is4In6() {
			if arpa, err := msg.ReverseAddr(ip.String()); err != nil || arpa != name+"." {
				t.Fatalf("%q is %s, which is %q (%v)", name, ip, arpa, err)
			}
		}
	})
}

func BenchmarkAnswer(b *testing.B) {
	web := clientOf(input(), blue, "10.1.0.5")
	raw, _ := new(msg.Msg).SetQuestion("here.heddle.internal.", msg.TypeA).SetEdns0(1232, false).Pack()
	b.ReportAllocs()
	for b.Loop() {
		answer(web, raw, true)
	}
}

package dns

import (
	"log/slog"
	"net/netip"
	"strings"
	"testing"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/naming"
	"github.com/heddle-net/heddle/overlay/services"
)

// aliasInput has services with aliases in blue, and a workload that claims the same names in both networks.
func aliasInput() zone.Input {
	b, a := networkOf(blue, "blue", "10.1.0.0/24", false), networkOf("a0", "amber", "10.2.0.0/24", false)
	b.Labels = map[string]string{naming.LabelWildcardDomains: "dev.test, example.com"}
	for _, spec := range []overlay.ServiceSpec{
		{Name: "proxy", Mode: overlay.ModeVIP, VIPs: ips("10.1.0.200"), Aliases: []string{"*.example.com", "cdn.test", "www"}},
		{Name: "eu", Mode: overlay.ModeVIP, VIPs: ips("10.1.0.201"), Aliases: []string{"*.eu.example.com"}},
		{Name: "idle.example.com", Mode: overlay.ModeDNSRR},
		{
			Name: "db", Mode: overlay.ModeDNSRR, External: ips("192.0.2.9", "2001:db8::9"), Aliases: []string{"db.eu.example.com"},
			Ports: []overlay.ServicePort{{Name: "sql", Proto: "tcp", Port: 5432, Target: 5432}},
		},
	} {
		b.Services = append(b.Services, &services.Service{Service: overlay.Service{ServiceSpec: spec}})
	}

	rival, stranger := localEndpoint("1", blue, "rival", "10.1.0.6"), localEndpoint("2", a.ID, "stranger", "10.2.0.6")
	stranger.Aliases = []string{"cdn.test", "shop.example.com", "*.us.example.com", "*.dev.test", "*.mydev.test"}
	rival.Aliases = append([]string{"www", "git.cdn.test"}, stranger.Aliases...)
	return zone.Input{Self: "a1", Networks: []zone.Network{a, b}, Local: []zone.Endpoint{
		rival, stranger, localEndpoint("3", blue, "me.dev.test", "10.1.0.5"), localEndpoint("4", a.ID, "me.dev.test", "10.2.0.5"),
		{ID: "5", Network: blue, Workload: "host", IPs: ips("10.1.0.7"), Host: true, HostDNSLink: "heddle0"},
	}}
}

func TestAliases(t *testing.T) {
	const proxy = "NOERROR A 10.1.0.200"
	for client, answers := range map[string]map[string]string{
		"10.1.0.5": {
			"A www":                                proxy,
			"A www.blue":                           proxy,
			"A cdn.test":                           proxy,
			"A Shop.Example.com":                   proxy,
			"A shop.example.com.heddle.internal":   proxy,
			"A a.example.com.blue.heddle.internal": proxy,
			"A a.us.example.com":                   proxy,
			"A eu.example.com":                     proxy,
			"A a.b.eu.example.com":                 "NOERROR A 10.1.0.201",
			"A db.eu.example.com":                  "NOERROR A 192.0.2.9",
			"AAAA db":                              "NOERROR AAAA 2001:db8::9",
			"SRV _sql._tcp.db":                     "NOERROR SRV 0 1 5432 db.blue.heddle.internal. +A +AAAA",
			"A idle.example.com":                   "NOERROR",
			"A tasks.idle.example.com":             "NOERROR",
			"AAAA shop.example.com":                "NOERROR",
			"HTTPS shop.example.com":               "NOERROR",
			"MX www":                               "NOERROR",
			"MX cdn.test":                          "forwarded",
			"SOA shop.example.com":                 "forwarded",
			"TXT _acme-challenge.example.com":      "forwarded",
			"CNAME _acme-challenge.example.com":    "forwarded",
			"A example.com":                        "forwarded",
			`A a\.example.com`:                     "forwarded",
			"A a.dev.test":                         "NOERROR A 10.1.0.6",
			"A me.dev.test":                        "NOERROR A 10.2.0.5",
			"A a.mydev.test":                       "forwarded",
			"A *.mydev.test":                       "forwarded",
		},
		"10.1.0.7": {
			"A shop.example.com":   proxy,
			"TXT shop.example.com": "forwarded",
			"A example.com":        "forwarded",
			"A git.cdn.test":       "forwarded",
			"A example.org":        "REFUSED",
		},
	} {
		c := clientOf(aliasInput(), blue, client)
		for question, want := range answers {
			kind, name, _ := strings.Cut(question, " ")
			raw, _ := new(msg.Msg).SetQuestion(name+".", msg.StringToType[kind]).Pack()
			reply, _, action := answer(c, raw, true)
			got := strings.Replace(summarize(t, reply, action), "+AAAA +A", "+A +AAAA", 1) // addresses are shuffled
			if got != want {
				t.Errorf("%s from %s: got %s, want %s", question, client, got, want)
			}
		}
	}
}

// A policy must not open an address that the host's resolver has from an alias of another network.
func TestHostAliasesAreBypassed(t *testing.T) {
	direct, tcp := listen(t, "127.0.0.1", 0)
	tcp.Close()
	started := make(chan struct{})
	server := &msg.Server{PacketConn: direct, Handler: answerWith("192.0.2.77"), NotifyStartedFunc: func() { close(started) }}
	go func() { _ = server.ActivateAndServe() }()
	<-started
	defer func() { _ = server.Shutdown() }()

	in := aliasInput()
	in.Networks[0].Policy = &overlay.NetworkPolicy{Mode: overlay.PolicyEnforce}
	client := clientOf(in, "a0", "10.2.0.6")
	routes := func(string) ([]netip.AddrPort, bool) {
		return []netip.AddrPort{netip.MustParseAddrPort(direct.LocalAddr().String())}, true
	}

	for _, admission := range []Admission{Forward, ForwardFromHost} {
		for name, want := range map[string]string{
			"a.example.com.": "a.example.com map[192.0.2.77:",
			"cname.test.":    "host; cname.test map[192.0.2.77:",
		} {
			g := &recordingGate{admission: admission}
			host := g.upstream(t, "host")
			s := NewServer(host, &Counts{}, slog.New(slog.DiscardHandler)).WithGate(g, host).WithHostRoutes(routes)
			raw, _ := new(msg.Msg).SetQuestion(name, msg.TypeA).Pack()
			_, q, _ := answer(client, raw, true)
			s.forwardUnderPolicy(client, raw, q)
			s.Close()
			if got := strings.Join(g.calls, "; "); !strings.HasPrefix(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
		}
	}
}

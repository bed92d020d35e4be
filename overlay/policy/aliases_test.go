package policy

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestDNSRuleForTheNameOfAService(t *testing.T) {
	services := []overlay.ServiceSpec{
		{Name: "Mail", Aliases: []string{"mail.example.test"}, External: []netip.Addr{netip.MustParseAddr("192.0.2.9")}},
		{Name: "proxy", Aliases: []string{"*.example.test"}, Ports: []overlay.ServicePort{{Proto: "tcp", Port: 80, Target: 8080}}},
	}
	rule := func(from, to, port string) string {
		return "[[allow]]\nfrom = '" + from + "'\nto = '" + to + "'\nports = '" + port + "'\n"
	}

	for _, tt := range []struct{ pattern, name, other, want string }{
		{"mail.example.test", "mail.example.test", "", "service Mail"},
		{"mail.example.test", "mail.example.test", rule("*", "192.0.2.0/24", "80"), ""},
		{"mail.example.test", "mail.example.test", rule("tag:app", "outside", "80"), ""},
		{"mail.example.test", "mail.example.test", rule("tag:db", "192.0.2.9", "80"), "service Mail"},
		{"mail.example.test", "mail.example.test", rule("tag:app", "192.0.2.9", "25"), "service Mail"},
		{"*.example.test", "mail.example.test", rule("tag:app", "tag:proxy", "8080"), "service Mail"},
		{"*.eu.example.test", "www.eu.example.test", "", "service proxy"},
		{"www.example.test", "www.example.test", rule("tag:app", "tag:proxy", "8080"), ""},
		{"example.test", "example.test", "", ""},
	} {
		n := blue
		n.Policy = mustParse(t, rule("tag:app", "dns:"+tt.pattern, "80")+tt.other+"[[test]]\nfrom = 'tag:app'\nallow = 'dns:"+tt.name+":80'")
		warnings, err := AliasWarnings(n, services, nil), RunTests(n.Policy, n, nil, services...)
		if tt.want == "" {
			if len(warnings) > 0 || err != nil {
				t.Errorf("%+v: got %q, %v", tt, warnings, err)
			}
			continue
		}

		wantError(t, err, tt.want)
		if len(warnings) != 1 || !strings.Contains(warnings[0], tt.want) {
			t.Errorf("%+v: got %q", tt, warnings)
		}
	}
}

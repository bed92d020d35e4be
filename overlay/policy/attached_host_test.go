package policy

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestQueryWithAttachedHosts(t *testing.T) {
	prefix := netip.MustParsePrefix
	scopes := []Scope{{
		Policy: mustParse(t, "[[allow]]\nfrom = ['host', 'tag:ops']\nto = 'tag:db'\n[[allow]]\nfrom = 'tag:db'\nto = 'host'\n"),
		Network: overlay.NetworkRow{ID: "1", Name: "blue", Endpoints: []overlay.Endpoint{
			{ID: "a", Name: "db", NodeName: "n1", Tags: []string{"db"}, IPv4: prefix("10.1.0.2/24")},
			{ID: "b", Name: "plain", NodeName: "n2", Host: true, IPv4: prefix("10.1.0.3/24")},
			{ID: "c", Name: "admin", NodeName: "n3", Host: true, Tags: []string{"ops"}, IPv4: prefix("10.1.0.4/24")},
		}},
	}}
	const denied = "denied: no rule allows it; " + AttachedHostHint
	for query, want := range map[string][]string{
		"host db:1": {
			"host > n1/db:1/tcp allowed by rule 1",
			"host attached as n2/plain > n1/db:1/tcp " + denied,
			"host attached as n3/admin > n1/db:1/tcp allowed by rule 1",
		},
		"db host:1": {
			"n1/db > host:1/tcp allowed by rule 2",
			"n1/db > host attached as n2/plain:1/tcp " + denied,
			"n1/db > host attached as n3/admin:1/tcp " + denied,
		},
		"host admin:1":      {"host > n3/admin:1/tcp denied", "host attached as n2/plain > n3/admin:1/tcp denied"},
		"plain db:1":        {"n2/plain > n1/db:1/tcp " + denied},
		"admin db:1":        {"n3/admin > n1/db:1/tcp allowed by rule 1"},
		"plain 192.0.2.1:1": {"n2/plain > 192.0.2.1:1/tcp " + reasonOwnRoute},
		"host outside:1":    nil,
		"host host:1":       nil,
	} {
		source, destination, _ := strings.Cut(query, " ")
		q, err := ParseQuery(source, destination)
		if err != nil {
			t.Fatal(err)
		}
		answers, err := q.Check(scopes)
		if len(answers) != len(want) || (err != nil) != (want == nil) {
			t.Errorf("%s: got %+v, %v; want %q", query, answers, err, want)
			continue
		}
		for i, a := range answers {
			got := a.From + " > " + a.To + " " + a.Reason
			if !strings.HasPrefix(got, want[i]) || a.Allowed != strings.HasPrefix(a.Reason, "allowed") {
				t.Errorf("%s: got %q (allowed: %t), want %q", query, got, a.Allowed, want[i])
			}
		}
	}
}

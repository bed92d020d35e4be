package failing

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay/problem"
)

func TestNeed(t *testing.T) {
	for _, c := range []struct {
		optional, required string
		name               string
		port               uint16
		want               need
	}{
		{"DB", "", "db", 5432, optional},
		{"db", "", "db2", 5432, unstated},
		{"cache:6379", "", "cache", 6379, optional},
		{"cache:6379", "", "cache", 80, unstated},
		{"cache:6379", "", "cache", 0, unstated},
		{"*.stats.example.", "", "a.stats.example", 0, optional},
		{"*.stats.example", "", "mystats.example", 0, unstated},
		{".stats.example", "", "a.stats.example", 0, unstated},
		{"2001:db8::1", "", "2001:db8::1", 443, optional},
		{"[2001:DB8:0::1]:443", "", "2001:db8::1", 443, optional},

		{"", "web, db", "db", 5432, required},
		{"", "web,db", "cache", 6379, unlisted},
		{"", "web", "tasks.web", 80, required},
		{"", "db:5432", "db", 5432, requiredPort},
		{"", "db:5432", "db", 0, requiredPort},
		{"", "db:5432", "db", 9187, unlisted},
		{"", "db:0,db:x,db:99999,:5432,*", "db", 5432, unlisted},
		{"", "192.0.2.1", "db.example", 5432, required},
		{"", ", ", "db", 5432, unstated},

		{"db:9187", "db", "db", 9187, optional},
		{"db:9187", "db", "db", 0, required},
		{"db", "db:5432", "db", 5432, requiredPort},
		{"db", "db", "db", 5432, required},
		{"*.example", "a.example", "a.example", 443, required},
		{"a.example", "*.example", "a.example", 443, optional},
	} {
		client := Client{Networks: []Network{{Optional: problem.ListIn(c.optional), Required: problem.ListIn(c.required)}}}
		if got := client.needOf(target{destination{name: c.name}, c.port}, netip.MustParseAddr("192.0.2.1"), true); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

// A proxy that two projects share must not page for the one that requires nothing.
func TestNeedInSeveralNetworks(t *testing.T) {
	client := Client{Networks: []Network{{Name: "staging", Required: []string{"none"}}, {Name: "shop", Required: []string{"web", "pay.example"}}}}
	if got := client.needOf(target{destination{"staging", "web"}, 80}, netip.Addr{}, true); got != unlisted {
		t.Errorf("the other network's web has the need %d", got)
	}
	if got := client.needOf(target{destination{"staging", "pay.example"}, 443}, netip.Addr{}, false); got != required {
		t.Errorf("the outside API has the need %d", got)
	}
}

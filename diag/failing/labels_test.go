package failing

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/services"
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
		client.Locate = func(netip.Addr) (Place, bool) { return Place{}, false }
		if got := client.needOf(target{destination{name: c.name}, c.port}, netip.MustParseAddr("192.0.2.1"), true); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

// A proxy that two projects share must not page for the one that requires nothing.
func TestNeedInSeveralNetworks(t *testing.T) {
	client := Client{Networks: []Network{{Name: "staging", Required: []string{"none"}}, {Name: "shop", Required: []string{"web", "pay.example"}}}}
	client.Locate = func(netip.Addr) (Place, bool) { return Place{}, false }
	if got := client.needOf(target{destination{"staging", "web"}, 80}, netip.Addr{}, true); got != unlisted {
		t.Errorf("the other network's web has the need %d", got)
	}
	if got := client.needOf(target{destination{"staging", "pay.example"}, 443}, netip.Addr{}, false); got != required {
		t.Errorf("the outside API has the need %d", got)
	}
}

// The packets to a service may show only a backend's address and the target port.
func TestNeedOfService(t *testing.T) {
	api := &services.Service{}
	api.Name, api.Aliases, api.VIPs = "API", []string{"api.shop.example", "*.old.example"}, []netip.Addr{netip.MustParseAddr("10.0.0.200")}
	api.Ports = []overlay.ServicePort{{Port: 80, Target: 8080}, {Port: 90, Target: 9090}}
	place := Place{Network: "shop", record: &overlay.Record{Workload: "shop-api-1"}, services: []*services.Service{api}}

	for labels, want := range map[string]need{
		"api": required, "api.shop": required, "api.shop.example": required, "*.shop.example": required, "a.old.example": required,
		"10.0.0.200": required, "shop-api-1": required,
		"api:80": requiredPort, "api:8080": requiredPort, "*.shop.example:80": requiredPort, "10.0.0.200:80": requiredPort,
		"api:90": unlisted, "shop-api-1:80": unlisted, "web": unlisted, "api.other": unlisted, "10.0.0.201": unlisted,
		"api.shop.example but api:8080": optional,
	} {
		listed, excepted, _ := strings.Cut(labels, " but ")
		client := Client{
			Networks: []Network{{Name: "shop", Required: problem.ListIn(listed), Optional: problem.ListIn(excepted)}},
			Locate:   func(netip.Addr) (Place, bool) { return place, true },
		}
		if got := client.needOf(target{destination{"shop", "api"}, 8080}, netip.MustParseAddr("10.0.0.2"), true); got != want {
			t.Errorf("%s: got %d, want %d", labels, got, want)
		}
	}
}

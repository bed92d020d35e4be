package naming

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestFind(t *testing.T) {
	endpoint := func(id, node, name, network, ip string, aliases ...string) overlay.Endpoint {
		return overlay.Endpoint{
			ID: overlay.EndpointID(id), NodeName: node, Name: name, NetworkName: network,
			NetworkID: overlay.NetworkID(network), IPv4: netip.MustParsePrefix(ip + "/24"), Aliases: aliases,
		}
	}
	all := []overlay.Endpoint{
		endpoint("aaaa1111", "n1", "shop-web-1", "shop", "10.0.0.2", "web"),
		endpoint("aaaa2222", "n2", "shop-web-1", "shop", "10.0.0.3", "web", "cache"),
		endpoint("db001111", "n2", "shop-db-1", "shop", "10.0.0.4", "pg"),
		endpoint("cccc1111", "n2", "shop-db-1", "Back.End", "10.1.0.4", "pg"),
		endpoint("dddd1111", "n1", "cache", "shop", "10.0.0.5"),
	}
	const replicas = "it matches 2 workloads; use one of n1/shop-web-1, n2/shop-web-1"

	for ref, want := range map[string]string{
		"shop-db-1":                       "n2/shop-db-1 in all networks",
		"SHOP-DB-1":                       "n2/shop-db-1 in all networks",
		"shop-db-1.heddle.internal":       "n2/shop-db-1 in all networks",
		"shop-db-1.back.end":              "n2/shop-db-1 in Back.End",
		"shop-db-1.shop.heddle.internal.": "n2/shop-db-1 in shop",
		"cccc1111":                        "n2/shop-db-1 in Back.End",
		"db00":                            "n2/shop-db-1 in shop",
		"10.0.0.3":                        "n2/shop-web-1 in shop",
		"n1/shop-web-1":                   "n1/shop-web-1 in all networks",
		"n2/shop-web-1.shop":              "n2/shop-web-1 in shop",
		"cache":                           "n1/cache in all networks",
		"shop-web-1":                      replicas,
		"shop-web-1.shop":                 replicas,
		"aaaa":                            replicas,
		"db":                              "not found",
		"n1/pg":                           "not found",
		"web.back.end":                    "not found",
		"heddle.internal":                 "not found",
		"n1/":                             "not found",
		"":                                "not found",
	} {
		var got string
		switch w, err := Find(all, ref); {
		case err != nil:
			got = err.Error()
		case w.Network == "":
			got = Label(w.Endpoints[0]) + " in all networks"
		default:
			got = Label(w.Endpoints[0]) + " in " + string(w.Network)
		}
		if !strings.Contains(got, want) {
			t.Errorf("%q: got %q, want %q", ref, got, want)
		}
	}

	for _, alias := range []string{"pg", "PG", "pg.heddle.internal", "pg.back.end", "n2/web.shop", "n2/cache", "web"} {
		if w, err := Find(all, alias); overlay.KindOf(err) != overlay.NotFound {
			t.Errorf("Find(%q) = %q, %v; an alias must not select a workload", alias, w.Name, err)
		}
		if len(Match(all, alias)) == 0 {
			t.Errorf("Match(%q) found nothing", alias)
		}
	}
}

func TestIsService(t *testing.T) {
	s := overlay.ServiceRow{ID: "5e", Name: "API", Network: "shop", VIPs: []netip.Addr{netip.MustParseAddr("fd00::9")}}
	for ref, want := range map[string]bool{
		"API": true, "api.shop": true, "tasks.api.shop.heddle.internal.": true, "shop/API": true, "5e": true, "[fd00::9]": true,
		"api.other": false, "other/API": false, "fd00::8": false, "": false,
	} {
		if got := IsService(s, ref); got != want {
			t.Errorf("%q: got %v, want %v", ref, got, want)
		}
	}
}

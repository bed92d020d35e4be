package containerengine

import (
	"crypto/ed25519"
	"fmt"
	"maps"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
	"github.com/heddle-net/heddle/overlay/services/traefik"
)

func TestTraefikLabelsAreKeptOrMarkedIncomplete(t *testing.T) {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	rapid.Check(t, func(t *rapid.T) {
		upTo := func(n int, name string) int { return rapid.IntRange(0, n).Draw(t, name) }
		routes := map[string]string{traefik.LabelEnable: "true"}
		router := "traefik.http.routers.r" + strings.Repeat("r", upTo(200, "name"))
		routes[router+".rule"] = strings.Repeat("Host(`a`) && ", upTo(700, "rule"))
		for i := range upTo(150, "middlewares") {
			routes[fmt.Sprintf("traefik.http.middlewares.m%d.compress", i)] = "true"
		}

		c := Container{ID: "c1", Name: "web", Labels: maps.Clone(routes)}
		c.Labels["heddle.proxy"] = "traefik"
		for i := range upTo(100, "others") {
			c.Labels[fmt.Sprint("l", i)] = strings.Repeat("x", upTo(40, "value"))
		}
		info := endpointInfo{container: c.ID}
		for i := range upTo(overlay.MaxAliases, "aliases") {
			info.aliases = append(info.aliases, fmt.Sprint(strings.Repeat("subdomain.", 20), "a", i))
		}

		local := []overlay.Endpoint{{ID: "e1", Labels: map[string]string{docker.LabelEndpoint: "d1"}}}
		updates, problems := describe([]Container{c}, map[string]endpointInfo{"d1": info}, local, nil)
		d := updates[0].Endpoints["e1"]
		if err := updates[0].Validate(); err != nil {
			t.Fatal(err)
		}
		record := overlay.Record{Names: d.Aliases, Labels: d.Labels, Health: strings.Repeat("x", 1024)}
		if _, err := overlay.Sign(overlay.DomainRecord, key, record); err != nil {
			t.Fatal(err)
		}

		want := routes
		if mustFit := encodedSize(routes)+encodedSize(info.aliases) < 11<<10; len(problems) > 0 && !mustFit {
			want = map[string]string{traefik.LabelEnable: traefik.Incomplete}
		}
		if got, others := overlay.SplitRouteLabels(d.Labels); !maps.Equal(got, want) || others["heddle.proxy"] == "" {
			t.Fatalf("got the labels %v and the problems %q", d.Labels, problems)
		}
	})
}

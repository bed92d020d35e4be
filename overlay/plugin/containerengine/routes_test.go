package containerengine

import (
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay/services/traefik"
)

func TestTraefikLabelsAreKeptOrMarkedIncomplete(t *testing.T) {
	const guard = "traefik.http.routers.shop.middlewares"
	given := map[string]string{traefik.LabelEnable: "true", guard: "password"}
	for i := range 100 {
		given[fmt.Sprint("short", i)] = ""
	}
	if got := workloadLabels(given, "d1"); got[guard] != "password" || got[traefik.LabelEnable] != "true" {
		t.Errorf("with many labels, got %v", got)
	}
	given[guard] = strings.Repeat("password,", 30)
	if got := workloadLabels(given, "d1"); got[traefik.LabelEnable] != traefik.Incomplete {
		t.Errorf("with an oversized label, got %v", got)
	}
}

package state

import (
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestRouteLabelLimitsByLevel(t *testing.T) {
	set := func(key string, length int) UpdateService {
		labels := map[string]string{key: strings.Repeat("x", length)}
		return UpdateService{ID: servID("web"), Update: overlay.ServiceUpdate{Labels: labels}}
	}

	w := threeNodes(t)
	w.do(network4("blue"), service("web"))
	for i := range overlay.MaxLabels {
		w.do(set(fmt.Sprint("traefik.", i), 1))
	}
	w.s.tables.level = longLabelsLevel - 1
	_, err := w.try(set("traefik.more", 1))
	wantErr(t, err, overlay.Invalid, "too many labels (65)")

	w.s.tables.level = longLabelsLevel
	w.do(set("traefik.more", 1), set("traefik.rule", 5000))
	_, err = w.try(set("traefik.second", 8000))
	wantErr(t, err, overlay.Invalid, "Traefik labels are too large")
	_, err = w.try(set("other", 257))
	wantErr(t, err, overlay.Invalid, "at most 256")
}

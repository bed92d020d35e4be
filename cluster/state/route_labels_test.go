package state

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestLongRouteLabelsNeedTheirLevel(t *testing.T) {
	set := func(key string, length int) UpdateService {
		labels := map[string]string{key: strings.Repeat("x", length)}
		return UpdateService{ID: servID("web"), Update: overlay.ServiceUpdate{Labels: labels}}
	}
	web, long := service("web"), set("traefik.rule", 5000)
	web.Spec.Labels = long.Update.Labels
	for _, c := range []Command{web, long} {
		_, err := Encode(overlay.LongLabelsLevel-1, "", c)
		if _, tooNew := errors.AsType[*TooNew](err); !tooNew {
			t.Errorf("older managers would receive %T: %v", c, err)
		}
	}

	w := threeNodes(t)
	w.do(network4("blue"), service("web"))
	for i := range overlay.MaxLabels {
		w.do(set(fmt.Sprint("traefik.", i), 1))
	}
	w.s.tables.level = overlay.LongLabelsLevel - 1
	_, err := w.try(set("traefik.more", 1))
	wantErr(t, err, overlay.Invalid, "too many labels (65)")

	w.s.tables.level = overlay.LongLabelsLevel
	w.do(set("traefik.more", 1), long)
	_, err = w.try(set("traefik.second", 8000))
	wantErr(t, err, overlay.Invalid, "Traefik labels are too large")
	_, err = w.try(set("other", 257))
	wantErr(t, err, overlay.Invalid, "at most 256")
}

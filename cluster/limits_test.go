package cluster

import (
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestObjectLimits(t *testing.T) {
	for have, want := range map[int]overlay.Kind{
		0: "", maxNetworks - 1: "", maxNetworks: overlay.Exhausted, maxNetworks + 1: overlay.Exhausted,
	} {
		if err := checkLimit("network", have, maxNetworks); err == nil != (want == "") ||
			err != nil && overlay.KindOf(err) != want {
			t.Errorf("checkLimit with %d networks = %v, want kind %q", have, err, want)
		}
	}
}

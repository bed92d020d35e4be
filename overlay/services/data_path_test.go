package services

import (
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services/health"
)

func TestDataPathRanksButNeverExcludes(t *testing.T) {
	bestFirst := []Candidate{
		{DataPath: overlay.DataPathWorking},
		{DataPath: overlay.DataPathLossy},
		{Health: health.Status{Engine: health.ContainerStarting}},
		{Unreachable: true},
		{Health: health.Status{Engine: health.ContainerStopping}},
		{DataPath: overlay.DataPathSilent},
		{DataPath: overlay.DataPathSilent, Unreachable: true},
	}
	for i, c := range bestFirst {
		if !c.Rank().Serves() {
			t.Errorf("%+v is not used as a last resort", c)
		}
		if i > 0 && c.Rank() <= bestFirst[i-1].Rank() {
			t.Errorf("%+v does not rank below %+v", c, bestFirst[i-1])
		}
	}
}

package containerengine

import (
	"slices"
	"testing"

	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

func TestDecideStart(t *testing.T) {
	failed := func(cause docker.Failure) failedStart { return failedStart{cause: cause, usesDriver: true} }
	retried := func(cause docker.Failure) failedStart {
		return failedStart{cause: cause, usesDriver: true, wasRetried: true}
	}

	for name, c := range map[string]struct {
		start                   failedStart
		owner                   startVerdict
		whenActive, whenDrained startVerdict
	}{
		"heddle was not ready":      {failed(docker.NotReady), notStranded, startNow, startNow},
		"the node was drained":      {failed(docker.NotActive), notStranded, startNow, startWhenActive},
		"the network was full":      {failed(docker.Failed), notStranded, notStranded, notStranded},
		"a port was taken":          {failed(docker.Refused), notStranded, notStranded, notStranded},
		"its program is missing":    {failed(docker.OtherFailure), notStranded, notStranded, notStranded},
		"a mount names heddle.sock": {failedStart{cause: docker.NotReady}, notStranded, notStranded, notStranded},
		"it has lost a network":     {failedStart{cause: docker.NotReady, usesDriver: true, lacksNetwork: true}, notStranded, startLater, startLater},

		"still not ready":         {retried(docker.NotReady), notStranded, startNow, startNow},
		"not ready a moment ago":  {failedStart{cause: docker.NotReady, wasRetried: true, isPausing: true}, notStranded, startLater, startLater},
		"drained meanwhile":       {retried(docker.NotActive), notStranded, startNow, startWhenActive},
		"the network is full now": {retried(docker.Failed), notStranded, givenUp, givenUp},
		"a port is taken now":     {retried(docker.Refused), notStranded, givenUp, givenUp},
		"a device is gone now":    {retried(docker.OtherFailure), notStranded, givenUp, givenUp},

		"a parent is late":            {failedStart{cause: docker.Failed, isInTime: true}, notStranded, startNow, notStranded},
		"late, and it lost a network": {failedStart{cause: docker.Failed, isInTime: true, lacksNetwork: true}, notStranded, startLater, notStranded},
		"refused in time":             {failedStart{cause: docker.Refused, isInTime: true, wasRetried: true}, notStranded, givenUp, givenUp},

		"a sidecar of one that starts":     {failedStart{}, startNow, startNow, startNow},
		"a sidecar of one that waits":      {failedStart{}, startLater, startLater, startLater},
		"a sidecar of one that is drained": {failedStart{}, startWhenActive, startWhenActive, startWhenActive},
		"a sidecar of one that has failed": {failedStart{}, givenUp, startLater, startLater},
		"a sidecar that has failed itself": {failedStart{wasRetried: true}, startNow, givenUp, givenUp},
		"a sidecar that was interrupted":   {failedStart{cause: docker.NotReady, wasRetried: true}, notStranded, startNow, startNow},
	} {
		got := []startVerdict{decideStart(c.start, c.owner, true), decideStart(c.start, c.owner, false)}
		if want := []startVerdict{c.whenActive, c.whenDrained}; !slices.Equal(got, want) {
			t.Errorf("%s: got the verdicts %v on an active and a drained node, want %v", name, got, want)
		}
	}
}

func TestSidecarsShareTheirOwnersVerdict(t *testing.T) {
	all := []failedStart{
		{Container: Container{ID: "1", Name: "web"}, cause: docker.NotReady, usesDriver: true},
		{Container: Container{ID: "2", Name: "full"}, cause: docker.Failed, usesDriver: true},
		{Container: Container{ID: "3", Name: "by-id", Mode: "container:1"}},
		{Container: Container{ID: "4", Name: "nested", Mode: "container:by-id"}},
		{Container: Container{ID: "5", Name: "of-full", Mode: "container:full"}},
		{Container: Container{ID: "6", Name: "of-stopped", Mode: "container:stopped"}},
	}
	decideStarts(all, true)

	var started []string
	for _, s := range all {
		if s.verdict != notStranded {
			started = append(started, s.Name)
		}
	}
	if want := []string{"web", "by-id", "nested"}; !slices.Equal(started, want) {
		t.Errorf("got %q, want %q", started, want)
	}
}

package containerengine

import (
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

func TestRestartLoopsSpareBatchWorkers(t *testing.T) {
	const batches = "0 + 0 + 0 + 0 +"
	web := map[string]string{"app": "web"}
	services := map[string][]overlay.ServiceSpec{
		"shop":  {{Name: "web", Selector: web}},
		"other": {{Name: "jobs", Selector: map[string]string{"app": "job"}}},
	}
	for name, tt := range map[string]struct {
		steps     string // an event's exit code, or ? for none; an inspection has a + for each new restart, or is =
		container Container
		endpoint  overlay.Endpoint
		want      bool
	}{
		"batches":                    {steps: batches},
		"inspected before the event": {steps: "+ 0 + 0 + 0 + 0"},
		"inspected before the count": {steps: "0 = + 0 = + 0 = +"},
		"inspected rarely":           {steps: "0 0 0 0 ++++"},
		"one failed batch":           {steps: "0 + 0 + 1 + 0 +"},
		"another network's selector": {steps: batches, container: Container{Labels: map[string]string{"app": "job"}}},

		"failures":               {steps: "1 + 1 + 137 +", want: true},
		"every other batch":      {steps: "1 + 0 + 1 + 0 + 1 + 0 +", want: true},
		"no exit code":           {steps: "? + ? + ? +", want: true},
		"no events":              {steps: batches + " + + +", want: true},
		"stopped, then failures": {steps: "0 = 0 = 0 = 1 + 1 + 1 +", want: true},

		"published port":   {steps: batches, container: Container{PublishesPorts: true}, want: true},
		"service label":    {steps: batches, container: Container{Labels: map[string]string{LabelService: "api"}}, want: true},
		"driver option":    {steps: batches, container: Container{Networks: []NetworkAttachment{{DriverOpts: map[string]string{"heddle.service": "api"}}}}, want: true},
		"selector":         {steps: batches, container: Container{Labels: web}, want: true},
		"proxy's backend":  {steps: batches, container: Container{Labels: map[string]string{"traefik.enable": "true"}}, want: true},
		"attached backend": {steps: batches, endpoint: overlay.Endpoint{Service: "api"}, want: true},
		"attached label":   {steps: batches, endpoint: overlay.Endpoint{Labels: web}, want: true},
		"attached port":    {steps: batches, endpoint: overlay.Endpoint{Publish: []overlay.Publish{{Port: 80}}}, want: true},
	} {
		f := NewFollower(filepath.Join(t.TempDir(), "s"), nil, &fakeNode{}, slog.New(slog.DiscardHandler))
		c, e := tt.container, tt.endpoint
		c.ID, c.Name, c.Status, c.isInspected = "c", "worker", "running", true
		e.NetworkName, e.Container = "shop", overlay.ContainerRef{Engine: f.Socket, ID: c.ID}
		f.inventory.containers = map[string]Container{c.ID: c}

		for step := range strings.FieldsSeq(tt.steps) {
			if strings.ContainsAny(step, "+=") {
				c.RestartCount += strings.Count(step, "+")
				f.inventory.store(c.ID, &refresh{result: c})
				continue
			}
			event := Event{Action: "die"}
			if event.Actor.ID = c.ID; step != "?" {
				event.Actor.Attributes = map[string]string{"exitCode": step}
			}
			f.handleLifecycleEvent(t.Context(), event)
		}
		if got := f.RestartLoops(time.Now(), []overlay.Endpoint{e}, services); (len(got) > 0) != tt.want {
			t.Errorf("%s: got %v, want a problem: %t", name, got, tt.want)
		}
		f.Close()
	}
}

package containerengine

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services/health"
)

func (h *fakeNode) SetDNSServers(context.Context, overlay.EndpointID, overlay.DNSServers) error {
	return nil
}

func (h *fakeNode) SetContainerHealth(context.Context, map[overlay.EndpointID]string) error {
	return nil
}

func (h *fakeNode) SetContainerStopping(context.Context, []overlay.EndpointID, time.Duration) error {
	return nil
}

// stopRecorder is a node that records which endpoints are stopping.
type stopRecorder struct {
	fakeNode
	stops []string
}

func (r *stopRecorder) SetContainerStopping(_ context.Context, ids []overlay.EndpointID, timeout time.Duration) error {
	r.stops = append(r.stops, fmt.Sprint(ids, timeout))
	return nil
}

func TestOnlyStopSignalsStop(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "docker.sock")
	d := &fakeEngine{api: "1.41", containers: map[string]map[string]any{"c1": {"Name": "web", "Is": "running"}}}
	defer d.serve(t, socket)()

	for name, c := range map[string]struct {
		steps []string // a pass, an event, or the number of a signal
		stops int
	}{
		"stop signal":           {[]string{"pass", "15"}, 1},
		"kill":                  {[]string{"pass", "9"}, 1},
		"reload":                {[]string{"pass", "1", "pass"}, 0},
		"signal not reported":   {[]string{"pass", ""}, 0},
		"before the first pass": {[]string{"15", "1", "pass", "pass"}, 1},
		"in the previous run":   {[]string{"15", "die", "pass"}, 0},
	} {
		node := &stopRecorder{}
		node.endpoints = []overlay.Endpoint{{ID: "e1", Container: overlay.ContainerRef{Engine: socket, ID: "c1"}}}
		f := NewFollower(socket, nil, node, slog.New(slog.DiscardHandler))
		for _, step := range c.steps {
			event := Event{Action: "kill"}
			event.Actor.ID, event.Actor.Attributes = "c1", map[string]string{"signal": step}
			switch step {
			case "pass":
				f.syncLifecycles(t.Context(), nil, func(err error) { t.Error(err) })
				continue
			case "die":
				event.Action = step
			}
			f.handleEvent(t.Context(), event)
		}
		f.Close()

		if want := slices.Repeat([]string{"[e1] 12s"}, c.stops); !slices.Equal(node.stops, want) {
			t.Errorf("%s: the stops are %q, want %q", name, node.stops, want)
		}
	}
}

func TestStopSignal(t *testing.T) {
	for name, want := range map[string]int{
		"": 15, "SIGQUIT": 3, "int": 2, "9": 9, "SIGWINCH": 28, "SYS": 31, "SIGRTMIN": 34, "SIGRTMIN+3": 37, "RTMAX-1": 63,
	} {
		if got := stopSignal(name); got != want {
			t.Errorf("stopSignal(%q) = %d, want %d", name, got, want)
		}
	}
}

func TestListedHealth(t *testing.T) {
	for status, want := range map[string]string{
		"Up 2 hours":                     "",
		"Up 2 hours (healthy)":           overlay.HealthHealthy,
		"Up 2 hours (unhealthy)":         health.ContainerUnhealthy,
		"Up 1 second (health: starting)": health.ContainerStarting,
		"Exited (0) 2 hours ago":         "",
	} {
		if got := healthOf("running", listedHealth(status)); got != want {
			t.Errorf("%q is %q, want %q", status, got, want)
		}
	}
}

package containerengine

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
	"github.com/heddle-net/heddle/overlay/problem"
)

func (h *fakeNode) Availability() overlay.Availability {
	h.mu.Lock()
	defer h.mu.Unlock()
	return cmp.Or(h.availability, overlay.Active)
}

// A container that a paused node has refused is reported until the node is active, and then started.
func TestRefusedContainersStartOnActivation(t *testing.T) {
	const refusal = "remote: node n1 does not accept new endpoints (availability pause)"
	in := map[string]any{"Networks": map[string]any{"blue": map[string]string{}}}
	d := &fakeEngine{api: "1.41", events: make(chan string), containers: map[string]map[string]any{
		"web":  {"Name": "web", "Is": "exited", "In": in, "Error": refusal, "Restart": "always"},
		"job":  {"Name": "job", "Is": "exited", "In": in, "Error": refusal, "Restart": "no"},
		"idle": {"Name": "idle", "Is": "exited", "In": in, "Restart": "always"},
	}}
	d.networks = map[string]map[string]any{"id-blue": {"Id": "id-blue", "Name": "blue", "Driver": Driver, "Options": map[string]any{docker.OptionID: blue}}}
	h := &fakeNode{availability: overlay.Pause, cluster: map[overlay.NetworkID]overlay.Network{blue: ipv4Network(blue, "blue", "10.1.0.0/24")}}
	socket := filepath.Join(t.TempDir(), "docker.sock")
	defer d.serve(t, socket)()
	f := follow(t, socket, h)

	eventually(t, h, d, "a problem", func() bool {
		return strings.Contains(fmt.Sprint(f.Problems()), "availability is pause (web)") && f.Problems()[0].Severity == problem.Advice
	})
	if pending, _ := f.Starting(t.Context()); strings.Join(pending, ", ") != "container web to start" {
		t.Errorf("Starting = %q, want only web", pending)
	}

	h.mu.Lock()
	h.availability = overlay.Active
	h.mu.Unlock()
	f.Wake()
	eventually(t, h, d, "the restart", func() bool { return d.containers["web"]["Is"] == "running" && len(f.Problems()) == 0 })
	eventually(t, h, d, "no other start", func() bool { return d.containers["job"]["Is"] == "exited" && d.containers["idle"]["Is"] == "exited" })
}

func (h *fakeNode) Repetitions() map[string]docker.Repetition {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.repetitions
}

func (h *fakeNode) SaveRepetitions(all map[string]docker.Repetition) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.repetitions = all
	return nil
}

// handlerTransport serves requests without a socket, which would hold up virtual time.
type handlerTransport struct{ http.Handler }

func (h handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w.Result(), nil
}

// Each of the releases 4508c89b, bc348bf9 and 03ebd786 got some of these inputs wrong, as their names say.
func TestWhichStartsAreRepeated(t *testing.T) {
	const (
		absent   = `plugin "heddle" not found`
		notReady = `no manager [plugin "heddle" not ready, #A]`
		drained  = "n1 does not accept new endpoints [refused by heddle, #A]"
		taken    = "port in use [refused by heddle]"
		full     = "no free address [failed in heddle, #A]"
		noParent = "no parent [failed in heddle, #A]"
		noDevice = "no such file"
		noMount  = "bind source path does not exist" // Docker keeps the previous error
		soon     = 5 * time.Second
		late     = docker.RepeatTime + soon
	)
	// Virtual time starts at midnight.
	early := func(cause, at string) string {
		return cause + " [failed in heddle, #B, soon after Docker's start, at " + at + "]"
	}
	noParentAtBoot, noPluginAtBoot := early("no parent", "2000-01-01T00:00:00Z"), early("no IPAM driver", "2000-01-01T00:00:00Z")

	for name, c := range map[string]struct {
		shown, cause string        // the container's error at first, and that of further starts
		lasts        time.Duration // until the cause is gone
		restart      time.Duration // when heddle's daemon restarts
		paused       time.Duration // how long the node is paused after the first attempt
		interrupts   bool          // the first daemon ends during its first attempt

		wantRunning, wantDoctorFails bool // the latter just before the cause is gone
	}{
		"the daemon was absent":                       {shown: absent, wantRunning: true},
		"the node was drained":                        {shown: drained, wantRunning: true},
		"no manager for an hour (4508c89b)":           {shown: notReady, cause: notReady, lasts: time.Hour, wantRunning: true, wantDoctorFails: true},
		"a user's start, full network (bc348bf9)":     {shown: full, cause: full, lasts: soon},
		"a user's start, no parent (bc348bf9)":        {shown: noParent, cause: noParent, lasts: soon},
		"a user's start, taken port":                  {shown: taken, cause: taken, lasts: soon},
		"a user's start, no device":                   {shown: noDevice, cause: noDevice, lasts: soon},
		"heddle's start, taken port":                  {shown: absent, cause: taken, lasts: soon, wantDoctorFails: true},
		"heddle's start, full for long (bc348bf9)":    {shown: absent, cause: full, lasts: late, wantDoctorFails: true},
		"heddle's start, late parent (03ebd786)":      {shown: absent, cause: noParent, lasts: soon, wantRunning: true, wantDoctorFails: true},
		"boot, late parent (03ebd786)":                {shown: noParentAtBoot, cause: noParent, lasts: soon, wantRunning: true},
		"boot, late IPAM plugin (03ebd786)":           {shown: noPluginAtBoot, cause: noPluginAtBoot, lasts: soon, wantRunning: true},
		"boot, parent in the last minute":             {shown: noParentAtBoot, cause: noParent, lasts: docker.RepeatTime - 15*time.Second, wantRunning: true},
		"boot, parent too late (bc348bf9)":            {shown: noParentAtBoot, cause: noParent, lasts: late},
		"boot, then a taken port":                     {shown: noParentAtBoot, cause: taken, lasts: soon},
		"boot, then no device":                        {shown: noParentAtBoot, cause: noDevice, lasts: late},
		"boot, long before the daemon's start":        {shown: early("no parent", "1999-12-31T23:50:00Z")},
		"boot, before the clock went back":            {shown: early("no parent", "2000-01-02T00:00:00Z")},
		"boot, a short pause":                         {shown: noParentAtBoot, cause: noParent, lasts: soon, paused: time.Minute, wantRunning: true},
		"boot, a pause gives no more time":            {shown: noParentAtBoot, cause: noParent, lasts: soon, paused: late},
		"boot, restart in time":                       {shown: noParentAtBoot, cause: noParent, lasts: 2 * time.Minute, restart: time.Minute, wantRunning: true},
		"boot, restart during an attempt":             {shown: noParentAtBoot, cause: noParent, lasts: soon, restart: time.Second, interrupts: true, wantRunning: true},
		"boot, restart gives no more time":            {shown: noParentAtBoot, cause: early("no parent", "2000-01-01T00:03:00Z"), lasts: late, restart: 4 * time.Minute},
		"activation, late mount (03ebd786)":           {shown: drained, cause: noMount, lasts: soon, wantRunning: true, wantDoctorFails: true},
		"activation, late device":                     {shown: drained, cause: noDevice, lasts: soon, wantRunning: true, wantDoctorFails: true},
		"activation, mount too late (bc348bf9)":       {shown: drained, cause: noMount, lasts: late, wantDoctorFails: true},
		"activation, restart in time":                 {shown: drained, cause: noDevice, lasts: 2 * time.Minute, restart: time.Minute, wantRunning: true, wantDoctorFails: true},
		"activation, restart gives no more time":      {shown: drained, cause: noMount, lasts: late, restart: 4 * time.Minute, wantDoctorFails: true},
		"activation, later restart gives none either": {shown: drained, cause: noMount, lasts: time.Hour + soon, restart: time.Hour, wantDoctorFails: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				in := map[string]any{"Networks": map[string]any{"blue": map[string]string{"NetworkID": "id-blue"}}}
				web := map[string]any{"Name": "web", "Is": "exited", "In": in, "Error": c.shown, "Restart": "always"}
				d := &fakeEngine{api: "1.41", containers: map[string]map[string]any{"c": web}, startErr: c.cause, keepsError: c.cause == noMount}
				node := mappedNode{&fakeNode{}}

				var f *Follower
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				handler := d.handler()
				engine := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					handler.ServeHTTP(w, r)
					if c.interrupts && ctx.Err() == nil && r.Method == http.MethodPost {
						web["Error"] = "context canceled"
						stop()
					}
				})
				for elapsed := time.Duration(0); elapsed < c.lasts+2*docker.RepeatTime; elapsed += time.Second {
					if elapsed == 0 || elapsed == c.restart {
						f = NewFollower("", node, node, slog.New(slog.DiscardHandler))
						f.http.Transport = handlerTransport{engine}
					}
					if elapsed == c.lasts {
						checkReports(t, f, c.wantDoctorFails, c.cause != "" && c.shown != noDevice)
						d.startErr = ""
					}
					cause := d.startErr
					if node.availability = overlay.Active; elapsed > 0 && elapsed <= c.paused {
						node.availability, d.startErr = "pause", drained
					}
					if elapsed == 0 {
						f.restartStranded(ctx, func(err error) { t.Error(err) })
					} else {
						f.restartStranded(t.Context(), func(err error) { t.Error(err) })
					}
					d.startErr = cause
					time.Sleep(time.Second)
				}

				if isRunning := web["Is"] == "running"; isRunning != c.wantRunning || isRunning && len(node.repetitions) > 0 {
					t.Errorf("after %d starts, running = %t, want %t; stored: %v", d.starts, isRunning, c.wantRunning, node.repetitions)
				}
			})
		})
	}
}

// checkReports checks what `heddle doctor`, `heddle node activate` and `heddle status` are told of a container.
func checkReports(t *testing.T, f *Follower, wantFailure, wantListed bool) {
	t.Helper()
	retried, others := f.FailedStarts()
	if len(retried) > 0 != wantFailure || len(retried)+len(others) > 0 != wantListed {
		t.Errorf("got the problems %v and %v, want one for doctor: %t, and any: %t", retried, others, wantFailure, wantListed)
	}
	if pending, _ := f.Starting(t.Context()); wantListed && len(pending) > 0 != wantFailure {
		t.Errorf("an activation waits for %q, want a container: %t", pending, wantFailure)
	}
}

// Docker checks a container's mounts before its start, and then keeps the error of the previous one.
func TestUnrecordedFailureIsReported(t *testing.T) {
	const drained, cause = "n1 does not accept new endpoints [refused by heddle, #", "bind source path does not exist"
	c := newConnectionTest(t, false)
	c.engine.api = "1.41"
	c.do("connect start stop")
	pass := func(shown, startErr string) (starts int, reported string) {
		c.engine.mu.Lock()
		c.engine.containers["c"]["Restart"], c.engine.containers["c"]["Error"] = "always", shown
		c.engine.startErr, c.engine.keepsError = startErr, true
		c.engine.mu.Unlock()
		c.record()

		c.follower.attempts.hurry()
		c.follower.restartStranded(t.Context(), func(err error) { t.Error(err) })
		retried, _ := c.follower.FailedStarts()
		_, warnings := c.follower.Starting(t.Context())
		for i, p := range retried {
			if !p.Retried || len(warnings) <= i || warnings[i] != p.String() {
				t.Errorf("got the problem %+v and the warnings %q, want a retried start in both", p, warnings)
			}
			reported += p.String()
		}
		return c.engine.starts, reported
	}

	if starts, reported := pass(drained+"A]", cause); starts != 1 || !strings.Contains(reported, cause+"; fix that; heddle repeats") {
		t.Errorf("got %d starts and the report %q, want one and the cause", starts, reported)
	}
	c.follower.networks.Repetitions()["c"] = docker.Repetition{Until: time.Now(), Error: drained + "A]"}
	if starts, reported := pass(drained+"A]", ""); starts != 1 || !strings.Contains(reported, cause+"; fix that, and run `docker start") {
		t.Errorf("after the repetition, got %d starts and the report %q, want no more and the cause", starts, reported)
	}
	if starts, reported := pass(drained+"B]", cause); starts != 2 || !strings.Contains(reported, "heddle repeats") {
		t.Errorf("after the user's own start had met another drain, got %d starts and the report %q, want 2 and a repetition", starts, reported)
	}
}

// An attempt that Docker has not answered says nothing about the container.
func TestUnansweredAttemptIsRepeated(t *testing.T) {
	c := newConnectionTest(t, false)
	c.do("connect start stop")
	c.engine.mu.Lock()
	c.engine.containers["c"]["Restart"], c.engine.containers["c"]["Error"] = "always", "n1 does not accept new endpoints"
	c.engine.dropsStarts = 1
	c.engine.mu.Unlock()
	c.record()

	for range 2 {
		c.follower.restartStranded(t.Context(), func(err error) { t.Error(err) })
		c.follower.attempts.hurry()
	}
	c.engine.mu.Lock()
	defer c.engine.mu.Unlock()
	if c.engine.dropsStarts != 0 || c.engine.containers["c"]["Is"] != "running" {
		t.Errorf("the container is %s, want running", c.engine.containers["c"]["Is"])
	}
}

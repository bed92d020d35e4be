package containerengine

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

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

func TestOnlyTemporaryFailuresAreRepeated(t *testing.T) {
	const notReady = `no manager [plugin "heddle" not ready, #A]`
	for failure, wantStarts := range map[string]int{
		notReady: 2, "port in use [refused by heddle]": 1, "no free address [failed in heddle, #A]": 1, "no such file": 1,
	} {
		c := newConnectionTest(t, false)
		c.do("connect start stop")
		c.engine.mu.Lock()
		c.engine.containers["c"]["Restart"], c.engine.containers["c"]["Error"], c.engine.startErr = "always", notReady, failure
		c.engine.mu.Unlock()
		c.record()

		for range 2 {
			c.follower.restartStranded(t.Context(), func(err error) { t.Error(err) })
			c.follower.attempts.hurry()
		}
		retried, _ := c.follower.FailedStarts()
		if c.engine.starts != wantStarts || len(retried) != 1 || !strings.HasSuffix(retried[0].Text, docker.WithoutMark(failure)) {
			t.Errorf("%s: got %d starts and the problems %v, want %d and the error", failure, c.engine.starts, retried, wantStarts)
		}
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

	for _, startErr := range []string{cause, ""} { // the mount's return changes nothing
		if starts, reported := pass(drained+"A]", startErr); starts != 1 || !strings.Contains(reported, cause+"; fix that, and run `docker start") {
			t.Errorf("got %d starts and the report %q, want one and the cause", starts, reported)
		}
	}
	if starts, _ := pass(drained+"B]", ""); starts != 2 {
		t.Errorf("got %d starts after the user's own start had met another drain, want 2", starts)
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

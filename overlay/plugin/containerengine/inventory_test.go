package containerengine

import (
	"context"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

func TestEventsCauseNoListing(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	d, h := &fakeEngine{api: "1.41", events: make(chan string), containers: map[string]map[string]any{}}, &fakeNode{}
	defer d.serve(t, socket)()
	f := follow(t, socket, h)
	eventually(t, h, d, "the first listing", func() bool { return d.listings == 1 })

	for _, step := range [][2]string{{"create", "created"}, {"start", "running"}, {"die", "exited"}, {"destroy", ""}} {
		action, status := step[0], step[1]
		d.mu.Lock()
		if d.containers["c"] = (map[string]any{"Name": "job", "Is": status}); status == "" {
			clear(d.containers)
		}
		d.mu.Unlock()
		d.events <- action + " c"
		eventually(t, h, d, "the record after "+action, func() bool {
			c, _ := f.inventory.find("c")
			return c.Status == status && d.listings == 1
		})
	}
}

// A container that was attached before its event has arrived is not taken for a removed one.
func TestRemovalIsConfirmed(t *testing.T) {
	c := newConnectionTest(t, true)
	c.record()
	c.publish()
	node := c.follower.workloads.(mappedNode)
	for _, id := range []string{"c", "removed"} {
		node.endpoints = append(node.endpoints, overlay.Endpoint{Name: id, Container: overlay.ContainerRef{Engine: c.follower.Socket, ID: id}})
	}

	c.follower.syncManual(t.Context(), func(error) {})
	if got := strings.Join(node.detached, " "); got != "removed" {
		t.Errorf("detached %q, want only the removed container", got)
	}
}

func TestBusyContainersDoNotBlockOthers(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	waiting := make(chan struct{}, maxInspections)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, "busy") {
			waiting <- struct{}{}
			<-r.Context().Done()
		}
		w.WriteHeader(http.StatusNotFound)
	})}
	go func() { _ = server.Serve(l) }()
	defer server.Close()

	inv := newInventory(NewClient(socket), func(context.Context, Container, Container) {})
	defer inv.reset()
	for i := range maxInspections {
		inv.recheck(strings.Repeat("busy", i+1))
		<-waiting
	}
	if !inv.isRemoved(t.Context(), "other") {
		t.Error("the inspection has waited for the busy containers")
	}
}

func TestOnlyContainerID(t *testing.T) {
	a, b := strings.Repeat("a", 64), strings.Repeat("b", 64)
	for name, tt := range map[string]struct{ cgroups, own, want string }{
		"cgroupfs":                {"0::/docker/" + a, "0::/", a},
		"systemd":                 {"0::/system.slice/docker-" + a + ".scope", "0::/system.slice/heddle.service", a},
		"version 1":               {"2:cpu:/docker/" + a + "\n1:pids:/docker/" + a, "", a},
		"the host is a container": {"0::/docker/" + b + "/docker/" + a, "0::/docker/" + b, a},
		"a sidecar":               {"0::/docker/" + a + "\n0::/docker/" + b, "", ""},
		"a cgroup of its own":     {"0::/docker/" + a + "/" + b, "", ""},
		"no process":              {},
	} {
		if got := onlyContainerID(tt.cgroups, tt.own); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func TestKeepsRestarting(t *testing.T) {
	for name, tt := range map[string]struct {
		counts     []int
		gap, after time.Duration
		status     string
		want       bool
	}{
		"crash loop":          {[]int{0, 1, 2, 3}, time.Second, 0, "running", true},
		"missed restarts":     {[]int{0, 5}, time.Second, 0, "restarting", true},
		"longest backoff":     {[]int{7, 8, 9, 10}, 70 * time.Second, time.Minute, "restarting", true},
		"recovered":           {[]int{0, 1, 2, 3}, time.Second, time.Minute, "running", false},
		"stopped":             {[]int{0, 1, 2, 3}, time.Second, 0, "exited", false},
		"started by the user": {[]int{0, 3, 0}, time.Second, 0, "running", false},
		"hourly worker":       {[]int{50, 51, 52, 53}, time.Hour, 0, "running", false},
	} {
		var c Container
		now := time.Now()
		for _, count := range tt.counts {
			next := Container{Status: tt.status, RestartCount: count, isInspected: true}
			now = now.Add(tt.gap)
			c = countRestarts(c, next, now)
		}
		if got := c.keepsRestarting(now.Add(tt.after)); got != tt.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

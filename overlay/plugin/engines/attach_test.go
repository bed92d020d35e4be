//go:build linux

package engines

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
	"github.com/heddle-net/heddle/overlay/services/health"
)

func TestWhichContainerARequestMeans(t *testing.T) {
	dockerd := &fakeEngine{containers: []container{
		{id: fullID("1"), name: "web", mode: "bridge", pid: 11},
		{id: fullID("2"), name: "bare", mode: "none", pid: 12},
		{id: fullID("3"), name: "stopped", mode: "bridge"},
		{id: fullID("4"), name: "agent", mode: "host", pid: 14},
	}}
	podman := &fakeEngine{containers: []container{
		{id: fullID("5"), name: "web", mode: "bridge", pid: 21},
		{id: fullID("6"), name: "job", mode: "bridge", pid: 22},
	}}
	local := []overlay.Endpoint{
		inApp("e1", "web", docker.LabelEndpoint, "d1"),
		inApp("e2", "job", plugin.LabelContainer, fullID("6")),
		inApp("e3", "task", plugin.LabelContainer, "of-containerd"),
		inApp("e4", "bare"), // a namespace with a container's name
	}
	named := func(ref string) overlay.AttachRequest {
		return overlay.AttachRequest{Network: "back", Container: overlay.ContainerRef{ID: ref}}
	}
	connect := func(name string) overlay.AttachRequest {
		return overlay.AttachRequest{Name: name, Network: "back", Connect: true}
	}
	renamed, foreign := named("web"), named("job")
	renamed.Name, foreign.Container.Engine = "front", "/run/other.sock"
	limit := connect("web")
	limit.Network, limit.Bandwidth.In = string(appID), &overlay.Limit{Rate: 1e6}

	for _, c := range []struct {
		name            string
		dockerd, podman *fakeEngine
		request         overlay.AttachRequest
		want            string
	}{
		{"Docker comes first", dockerd, podman, named("web"), "web: docker 1, pid 11, beside"},
		{"an ID prefix", dockerd, podman, named("555"), "web: podman 5, pid 21, beside"},
		{"only in Podman", dockerd, podman, named("job"), "job: podman 6, pid 22, beside"},
		{"Docker is stopped", nil, podman, named("web"), "web: podman 5, pid 21, beside"},
		{"Docker fails", &fakeEngine{isBroken: true}, podman, named("web"), "error: broken"},
		{"the caller names an engine", dockerd, podman, foreign, "job: podman 6, pid 22, beside"},
		{"its own name", dockerd, podman, renamed, "front: docker 1, pid 11, beside, own name"},
		{"without a network", dockerd, podman, named("bare"), "bare: docker 2, pid 12"},
		{"stopped", dockerd, podman, named("stopped"), "error: container stopped is not running"},
		{"host networking", dockerd, podman, named("agent"), "error: `heddle attach back --host`"},
		{"unknown", dockerd, podman, named("none"), "error: not found on this host; run `docker ps` or `podman ps`"},
		{"unknown without Podman's API", dockerd, nil, named("job"), "error: podman.socket"},
		{"no network is named", dockerd, podman, overlay.AttachRequest{Container: overlay.ContainerRef{ID: "web"}}, "error: no network specified"},
		{"not a container", dockerd, podman, overlay.AttachRequest{Name: "web", Network: "back"}, "web"},
		{"connect Docker's", dockerd, podman, connect("web"), "web: docker 1, pid 11, beside"},
		{"connect a plugin's", dockerd, podman, connect("job"), "job: podman 6, pid 22, beside"},
		{"connect another runtime's", dockerd, podman, connect("task"), "task, connect, beside"},
		{"connect a namespace", dockerd, podman, connect("bare"), "bare, connect"},
		{"change a limit", dockerd, podman, limit, "web, connect"},
	} {
		t.Run(c.name, func(t *testing.T) {
			node := &fakeNode{endpoints: local}
			_, err := newEngines(t, node, c.dockerd, c.podman).Attach(t.Context(), c.request)
			if err != nil && len(node.attached) > 0 {
				t.Errorf("the agent got %+v", node.attached)
			}

			var got string
			for _, r := range node.attached {
				got += describeTarget(r)
			}
			checkResult(t, got, err, c.want)
		})
	}
}

func describeTarget(r overlay.AttachRequest) string {
	text := r.Name
	if r.Container.ID != "" {
		text += fmt.Sprintf(": %s %.1s, pid %d", filepath.Base(r.Container.Engine), r.Container.ID, r.PID)
	}
	if r.Connect {
		text += ", connect"
	}
	if r.BesideEngine {
		text += ", beside"
	}
	if r.OwnName {
		text += ", own name"
	}
	return text
}

// A container that Docker attaches stays out of service only if Docker's API can report its health.
func TestPendingHealth(t *testing.T) {
	for name, c := range map[string]struct {
		dockerd *fakeEngine
		sandbox string
		want    string
	}{
		"Docker's container":   {&fakeEngine{}, "/run/docker/netns/1", health.ContainerUnknown},
		"Docker has no socket": {nil, "/run/docker/netns/1", ""},
		"any other workload":   {&fakeEngine{}, "", ""},
	} {
		node := &fakeNode{}
		_, err := newEngines(t, node, c.dockerd, nil).Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "app", Sandbox: c.sandbox})
		if err != nil || node.attached[0].ContainerHealth != c.want {
			t.Errorf("%s: got %+v and the error %v, want the health %q", name, node.attached, err, c.want)
		}
	}
}

func TestIPv6IsEnabledOnlyInOldDocker(t *testing.T) {
	for api, want := range map[string][]int{"1.41": {11}, "1.48": nil} {
		node, dockerd := &fakeNode{}, &fakeEngine{api: api, containers: []container{{id: fullID("1"), name: "web", pid: 11}}}
		_, err := newEngines(t, node, dockerd, nil).Attach(t.Context(), overlay.AttachRequest{Network: "app", Container: overlay.ContainerRef{ID: "web"}})
		if err != nil || !slices.Equal(node.ipv6PIDs, want) {
			t.Errorf("API %s: enabled IPv6 for %v with the error %v, want %v", api, node.ipv6PIDs, err, want)
		}
	}
}

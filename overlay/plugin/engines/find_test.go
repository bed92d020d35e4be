//go:build linux

package engines

import (
	"fmt"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

func TestFindWorkload(t *testing.T) {
	dockerd := &fakeEngine{containers: []container{
		{id: fullID("1"), name: "web", pid: 11, endpoint: "d1"},
		{id: fullID("2"), name: "starting", pid: 12, endpoint: "d3"},
	}}
	broken := &fakeEngine{isBroken: true}

	connected := inApp("e2", "docker-d2", docker.LabelEndpoint, "d2") // it lacks its container's name
	connected.NetworkID, connected.NetworkName, connected.Namespace = backID, "back", "/run/netns/web"
	manual, lost := inApp("e5", "manual"), inApp("e6", "lost")
	manual.Container.ID, lost.State = fullID("5"), overlay.EndpointLost
	local := []overlay.Endpoint{
		inApp("e1", "web", docker.LabelEndpoint, "d1"), connected, inApp("e3", "docker-d3", docker.LabelEndpoint, "d3"),
		inApp("e4", "job", plugin.LabelContainer, fullID("4")), manual, lost,
	}

	for _, c := range []struct {
		name         string
		dockerd      *fakeEngine
		ref, network string
		want         string
	}{
		{"by name", dockerd, "web", "", "[e2 e1]"},
		{"by name while Docker fails", broken, "web", "", "[e2 e1]"},
		{"in one network", dockerd, "web", "app", "[e1]"},
		{"by a network's ID prefix", dockerd, "web", "b10", "[e2]"},
		{"in another network", dockerd, "job", "back", `error: not running in network "back"`},
		{"by Docker's ID", dockerd, fullID("1"), "", "[e2 e1]"},
		{"by Docker's short ID", dockerd, fullID("1")[:12], "", "[e2 e1]"},
		{"by a prefix that could be a name", dockerd, "111", "", "error: is not running on this node"},
		{"by a name that only Docker has yet", dockerd, "starting", "", "[e3]"},
		{"by a plugin's ID while Docker fails", broken, fullID("4")[:12], "", "[e4]"},
		{"by a manual endpoint's ID", nil, fullID("5"), "", "[e5]"},
		{"by Docker's ID while Docker fails", broken, fullID("1"), "", "error: failed to look up container"},
		{"an unknown name while Docker fails", broken, "other", "", "error: is not running on this node"},
		{"an unknown ID", dockerd, fullID("9"), "", "error: is not running on this node"},
		{"lost", dockerd, "lost", "", "error: is not running on this node"},
	} {
		t.Run(c.name, func(t *testing.T) {
			e := newEngines(t, &fakeNode{endpoints: local}, c.dockerd, nil)
			found, err := e.FindWorkload(t.Context(), overlay.WorkloadRef{Name: c.ref, Network: c.network})
			var ids []overlay.EndpointID
			for _, endpoint := range found {
				ids = append(ids, endpoint.ID)
			}
			checkResult(t, fmt.Sprint(ids), err, c.want)
		})
	}
}

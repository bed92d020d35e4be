//go:build linux

package engines

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
	"github.com/heddle-net/heddle/overlay/plugin/overrides"
)

// The saved override adds the tag quarantine to the container web, and removes the tag admin.
func TestWhichTagsAContainerGets(t *testing.T) {
	saved := overrides.Override{
		Container: overrides.Container{ID: fullID("1"), Name: "web"},
		Network:   overrides.Network{ID: appID, Name: "app"},
		Change:    overrides.Change{Add: []string{"quarantine"}, Remove: []string{"admin"}},
	}
	dockerd := &fakeEngine{containers: []container{{id: fullID("1"), name: "web", pid: 11}, {id: fullID("2"), name: "other", pid: 12}}}
	byRuntime := func(id, network string, tags ...string) overlay.AttachRequest {
		return overlay.AttachRequest{Name: "web", Network: network, Tags: tags, Labels: map[string]string{plugin.LabelContainer: id}}
	}
	byUser := func(name string, tags ...string) overlay.AttachRequest {
		return overlay.AttachRequest{Network: "app", Tags: tags, Container: overlay.ContainerRef{ID: name}}
	}
	live := inApp("e1", "web")
	live.Container.ID, live.Tags = fullID("1"), []string{"quarantine", "web"}

	for _, c := range []struct {
		name    string
		request overlay.AttachRequest
		local   []overlay.Endpoint
		want    string
	}{
		{"the override wins over a runtime", byRuntime(fullID("1"), "app", "admin", "web"), nil, "[quarantine web], removes [admin]"},
		{"by the network's ID", byRuntime(fullID("1"), string(appID), "admin"), nil, "[quarantine], removes [admin]"},
		{"by a prefix of that", byRuntime(fullID("1"), "a10", "admin"), nil, "[quarantine], removes [admin]"},
		{"in another network", byRuntime(fullID("1"), "back", "admin"), nil, "[admin], removes [admin]"},
		{"a new container with the same name", byRuntime(fullID("3"), "app", "admin"), nil, "[admin], removes [admin]"},
		{"a flag wins over the override", byUser("web", "admin"), nil, "[admin quarantine], removes [], warns"},
		{"another flag leaves it", byUser("web", "web"), nil, "[quarantine web], removes [admin], warns"},
		{"a flag that agrees", byUser("web", "quarantine"), nil, "[quarantine], removes [admin]"},
		{"a repeated attach without tags", byUser("web"), []overlay.Endpoint{live}, "[quarantine web], removes [admin], warns"},
		{"another container", byUser("other", "admin"), nil, "[admin], removes [admin]"},
		{"a namespace with the same name", overlay.AttachRequest{Name: "web", Network: "app", Tags: []string{"admin"}}, nil, "[admin], removes [admin]"},
	} {
		t.Run(c.name, func(t *testing.T) {
			node := &fakeNode{endpoints: c.local, state: docker.State{Overrides: overrides.List{saved}}}
			reply, err := newEngines(t, node, dockerd, nil).Attach(t.Context(), c.request)
			if err != nil {
				t.Fatal(err)
			}

			got := fmt.Sprintf("%v, removes %v", slices.Sorted(slices.Values(node.attached[0].Tags)), node.state.Overrides[0].Remove)
			if strings.Contains(strings.Join(reply.Warnings, ""), "web keeps --tag-add quarantine") {
				got += ", warns"
			}
			checkResult(t, got, nil, c.want)
		})
	}
}

func TestWhichContainerKeepsAnUpdate(t *testing.T) {
	dockerd := &fakeEngine{containers: []container{{id: fullID("1"), name: "web", pid: 11, endpoint: "d1"}}}
	manual := inApp("e1", "manual")
	manual.Container = overlay.ContainerRef{Engine: "/run/podman", ID: fullID("2")}
	inProcess := func(id string) overlay.Endpoint {
		e := inApp("e1", "task", plugin.LabelContainer, id)
		e.Namespace = "/proc/7/ns/net"
		return e
	}

	for _, c := range []struct {
		name     string
		dockerd  *fakeEngine
		endpoint overlay.Endpoint
		saveErr  error
		want     string
	}{
		{"Docker's", dockerd, inApp("e1", "web", docker.LabelEndpoint, "d1"), nil, `web: ID "1" in docker`},
		{"Docker's before it has a name", dockerd, inApp("e1", "docker-d1", docker.LabelEndpoint, "d1"), nil, `docker-d1: ID "1" in docker`},
		{"pending while Docker is silent", nil, inApp("e1", "web", docker.LabelEndpoint, "d1"), nil, `web: ID "" in docker`},
		{"neither a name nor an answer", nil, inApp("e1", "docker-d1", docker.LabelEndpoint, "d1"), nil, "warning"},
		{"of another Docker", dockerd, inApp("e1", "nested", docker.LabelEndpoint, "d9"), nil, "warning"},
		{"a manual endpoint", nil, manual, nil, `manual: ID "2" in podman`},
		{"a plugin's", nil, inApp("e1", "job", plugin.LabelContainer, "3"), nil, `job: ID "3" in .`},
		{"a process with a generated ID", nil, inProcess(fullID("4")), nil, `task: ID "4" in .`},
		{"a process whose ID may be reused", nil, inProcess("task"), nil, ""},
		{"not a container", nil, inApp("e1", "unit"), nil, ""},
		{"the store fails", nil, manual, errors.New("closed"), "error: the change applies, but is lost if container manual restarts"},
	} {
		t.Run(c.name, func(t *testing.T) {
			node := &fakeNode{endpoints: []overlay.Endpoint{c.endpoint}, saveErr: c.saveErr}
			update := func() ([]overlay.Endpoint, error) { return node.endpoints, nil }
			change := overrides.Change{Add: []string{"quarantine"}}
			warnings, err := newEngines(t, node, c.dockerd, nil).UpdateWorkload(t.Context(), c.endpoint.Name, change, update)

			got := describeOwners(node.state.Overrides)
			if slices.Equal(warnings, []string{overrides.UnsavedWarning(c.endpoint.Name)}) {
				got += "warning"
			}
			checkResult(t, got, err, c.want)
		})
	}
}

func describeOwners(list overrides.List) (text string) {
	for _, o := range list {
		text += fmt.Sprintf("%s: ID %.1q in %s", o.Container.Name, o.Container.ID, filepath.Base(o.Container.Engine))
	}
	return text
}

// `heddle endpoint update --rate-in` is an attach of a workload that has its endpoint already.
func TestLimitIsKeptForTheNextStart(t *testing.T) {
	node := &fakeNode{endpoints: []overlay.Endpoint{inApp("e1", "job", plugin.LabelContainer, fullID("1"))}}
	limit := overlay.BandwidthUpdate{In: &overlay.Limit{Rate: 1e6}}
	_, err := newEngines(t, node, nil, nil).Attach(t.Context(), overlay.AttachRequest{Name: "job", Network: string(appID), Connect: true, Bandwidth: limit})
	if err != nil {
		t.Fatal(err)
	}

	next := &fakeNode{state: node.state}
	_, err = newEngines(t, next, nil, nil).Attach(t.Context(), overlay.AttachRequest{Name: "job", Network: "app", Labels: node.endpoints[0].Labels})
	if got := next.attached[0].Bandwidth.In; err != nil || got == nil || *got != *limit.In {
		t.Errorf("after a restart, got the limit %v and the error %v, want %v", got, err, *limit.In)
	}
}

func TestAdoptChangedTags(t *testing.T) {
	for name, c := range map[string]struct {
		endpoint overlay.Endpoint
		want     string
	}{
		"Docker's":                {inApp("e1", "web", docker.LabelEndpoint, "d1"), `web: ID "" in docker, +[new] -[old]`},
		"Docker's without a name": {inApp("e1", "docker-d1", docker.LabelEndpoint, "d1"), ""},
		"a plugin's":              {inApp("e1", "job", plugin.LabelContainer, "3"), `job: ID "3" in ., +[new] -[old]`},
		"not a container":         {inApp("e1", "unit"), ""},
	} {
		t.Run(name, func(t *testing.T) {
			var row agent.Row
			row.Workload, row.Network, row.Labels = c.endpoint.Name, appID, c.endpoint.Labels
			row.RuntimeTags, row.Tags = []string{"kept", "old"}, []string{"kept", "new"}
			node := &fakeNode{}
			err := newEngines(t, node, nil, nil).AdoptChangedTags([]agent.Row{row})

			got := describeOwners(node.state.Overrides)
			for _, o := range node.state.Overrides {
				got += fmt.Sprintf(", +%v -%v", o.Add, o.Remove)
			}
			checkResult(t, got, err, c.want)
		})
	}
}

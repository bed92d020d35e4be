package judge

import (
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

func TestLostNamespaceOfAnEngine(t *testing.T) {
	for name, c := range map[string]struct {
		endpoint overlay.Endpoint
		want     int
	}{
		"attached by hand":        {overlay.Endpoint{}, 1},
		"attached as a container": {overlay.Endpoint{Container: overlay.ContainerRef{ID: "c"}}, 0},
		"in a Docker network":     {overlay.Endpoint{Labels: map[string]string{overlay.LabelDockerEndpoint: "e"}}, 0},
	} {
		c.endpoint.State = overlay.EndpointLost
		if got := Lost([]overlay.Endpoint{c.endpoint}); len(got) != c.want {
			t.Errorf("%s: got %v, want %d", name, got, c.want)
		}
	}
}

func TestSilentPathToDrainedNode(t *testing.T) {
	for availability, want := range map[overlay.Availability]problem.Severity{overlay.Active: "", overlay.Drain: problem.Advice} {
		var node overlay.Node
		node.Availability = availability
		c := Cluster{
			State:     &overlay.ClusterState{Nodes: map[overlay.NodeID]overlay.Node{"n2": node}},
			Peers:     []overlay.PeerStatus{{Node: "n2", State: "alive"}},
			DataPaths: overlay.DataPaths{"n2": {{State: overlay.DataPathSilent}}},
		}
		if got := c.impairedPaths(); len(got) != 1 || got[0].Severity != want {
			t.Errorf("%s: got %+v, want one with severity %q", availability, got, want)
		}
	}
}

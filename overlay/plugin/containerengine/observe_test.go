package containerengine

import (
	"context"
	"maps"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/observed"
)

func (h *fakeNode) SetEngineNetworks(context.Context, map[overlay.EndpointID]observed.Engine) error {
	return nil
}

func (h *fakeNode) RenameContainer(context.Context, overlay.ContainerRef, string) error { return nil }

func TestNetworksAreInDockersOrder(t *testing.T) {
	c := Container{Networks: []NetworkAttachment{
		{Network: "a-internal", IPAddress: "10.0.1.2"},
		{Network: "a-negative", IPAddress: "10.0.2.2", Gateway: "10.0.2.1", GwPriority: -1},
		{Network: "c", IPAddress: "10.0.3.2", Gateway: "10.0.3.1"},
		{Network: "b", IPAddress: "10.0.4.2", Gateway: "10.0.4.1"},
		{Network: "dual", IPAddress: "10.0.5.2", Gateway: "10.0.5.1", IPv6Gateway: "fd00::1"},
		{Network: "preferred", IPAddress: "10.0.6.2", GwPriority: 1},
		{Network: "none"},
	}}

	var got []string
	for _, n := range engineOf(c, nil).Networks {
		got = append(got, n.Name)
	}
	if want := []string{"preferred", "dual", "b", "c", "a-internal", "a-negative"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestParseLinks(t *testing.T) {
	got := parseLinks([]string{"Cache", "pg:db", "/mq:/app/queue"})
	if want := map[string]string{"cache": "cache", "db": "pg", "queue": "mq"}; !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

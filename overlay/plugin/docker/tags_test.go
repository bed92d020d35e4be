package docker

import (
	"slices"
	"strings"
	"testing"
)

func TestTagsOption(t *testing.T) {
	n, d := driverWithNetwork(t)
	create := func(tags string) string {
		_, answer := post(t, d, "NetworkDriver.CreateEndpoint", `{"NetworkID":"`+net1+`","EndpointID":"`+ep1+`","Interface":{"Address":"10.9.0.2/24"},"Options":{"heddle.tags":"`+tags+`"}}`)
		return answer
	}
	if got := create("role=web"); !strings.Contains(got, "invalid tag name") {
		t.Errorf("invalid tag: got %s, want an error", got)
	}
	create("web, api")
	post(t, d, "NetworkDriver.Join", `{"NetworkID":"`+net1+`","EndpointID":"`+ep1+`","SandboxKey":"/x"}`)
	for _, e := range n.attached {
		if slices.Equal(e.Tags, []string{"api", "web"}) {
			return
		}
	}
	t.Errorf("no endpoint has the tags: %+v", n.attached)
}

package plugin_test

import (
	"context"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
)

// strictNode refuses a name that is in use in another namespace, as the daemon does.
type strictNode struct{ fakeNode }

func (n *strictNode) Attach(ctx context.Context, r overlay.AttachRequest) (overlay.AttachReply, error) {
	for _, e := range n.endpoints {
		if e.Name != r.Name {
			continue
		}
		if e.Namespace != r.Netns || !slices.Equal(e.Aliases, r.Aliases) {
			return overlay.AttachReply{}, overlay.Errorf(overlay.Exists, "%s is already attached", r.Name)
		}
		return overlay.AttachReply{Endpoint: e}, nil
	}
	reply, err := n.fakeNode.Attach(ctx, r)
	reply.Endpoint.Namespace, reply.Endpoint.Aliases = r.Netns, r.Aliases
	n.endpoints[len(n.endpoints)-1] = reply.Endpoint
	return reply, err
}

func TestTwoContainersWithOneName(t *testing.T) {
	n := &strictNode{}
	attachment := func(id string) plugin.Attachment {
		return plugin.Attachment{Network: "cni/app", Container: id, IfName: "eth0"}
	}
	add := func(id string) overlay.Endpoint {
		t.Helper()
		reply, err := attachment(id).Attach(t.Context(), n, overlay.AttachRequest{Name: "web", Network: "app", Netns: "/" + id})
		if err != nil {
			t.Fatal(err)
		}
		return reply.Endpoint
	}
	first, second := add("c1"), add("c2")
	if first.Name != "web" || second.Name == "web" || !slices.Contains(second.Aliases, "web") {
		t.Errorf("got names %s and %s with aliases %q; want web, and a unique name with the alias web", first.Name, second.Name, second.Aliases)
	}
	if again := add("c2"); again.Name != second.Name || len(n.endpoints) != 2 {
		t.Errorf("a repeated ADD returned %s and left %d endpoints", again.Name, len(n.endpoints))
	}
	if err := attachment("c2").Detach(t.Context(), n); err != nil || len(n.endpoints) != 1 || n.endpoints[0].Name != "web" {
		t.Errorf("DEL returned %v and left %+v", err, n.endpoints)
	}
}

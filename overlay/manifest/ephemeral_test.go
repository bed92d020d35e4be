package manifest

import (
	"maps"
	"testing"

	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

func TestEphemeralNodesAreLeftAlone(t *testing.T) {
	c := newCluster(t)
	before := c.export()
	labels := map[string]string{"zone": "a", overlay.LabelEphemeral: "10m"}
	c.must(c.commit(state.CreateToken{Token: state.NewToken{ID: "e", Hash: seed("e"), Role: overlay.Worker, Labels: labels}}))
	c.must(c.commit(state.Join{Node: newNode(3), Token: seed("e")}))
	if got := c.export(); got != before {
		t.Errorf("export = %s, want %s", got, before)
	}

	c.apply("[[node]]\nname = \"n3\"\nlabel = [\"zone=a\", \"rack=4\"]\n", true)
	c.apply(before, true)
	if got := c.state.View().Nodes[nodeID("n3")].Labels; !maps.Equal(got, labels) {
		t.Errorf("labels after pruning = %v, want %v", got, labels)
	}
}

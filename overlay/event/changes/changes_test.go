package changes_test

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event/changes"
	"github.com/heddle-net/heddle/overlay/immutable"
)

type snapshot = changes.Snapshot

// cluster builds snapshots.
type cluster struct {
	snapshot
	nodes    map[overlay.NodeID]overlay.Node
	networks map[overlay.NetworkID]overlay.Network
}

func newCluster() *cluster {
	c := &cluster{nodes: map[overlay.NodeID]overlay.Node{}, networks: map[overlay.NetworkID]overlay.Network{}}
	c.Self, c.Leader, c.Services = "n4", "n1", []overlay.ServiceRow{}
	c.At = time.Unix(0, 0)
	for i, role := range []overlay.Role{overlay.Manager, overlay.Manager, overlay.Manager, overlay.Worker} {
		c.join(fmt.Sprint("n", i+1), role)
	}
	return c
}

func (c *cluster) join(name string, role overlay.Role) {
	id := overlay.NodeID(name)
	c.nodes[id] = overlay.Node{
		ID: id, Name: name, Role: role, Availability: overlay.Active,
		Control: netip.MustParseAddrPort("10.0.0.1:5377"),
	}
	if id != c.Self {
		c.Peers = append(c.Peers, overlay.PeerStatus{Node: id, Name: name, State: "alive"})
	}
}

func (c *cluster) setPeerState(state string, names ...string) {
	c.Peers = slices.Clone(c.Peers)
	for i := range c.Peers {
		if slices.Contains(names, c.Peers[i].Name) {
			c.Peers[i].State = state
		}
	}
}

// advance advances the clock and returns a snapshot.
func (c *cluster) advance(later time.Duration) changes.Snapshot {
	c.At = c.At.Add(later)
	c.ClusterState = &overlay.ClusterState{Nodes: maps.Clone(c.nodes), Networks: immutable.Of(c.networks)}
	return c.snapshot
}

func (c *cluster) setBackends(backends ...overlay.BackendRow) {
	c.Services = []overlay.ServiceRow{{ID: "s", Name: "shop", Network: "blue", Backends: backends}}
}

// summarize formats changes as sorted "KIND ACTION NAME" items.
func summarize(all []changes.Change) string {
	var out []string
	for _, c := range all {
		out = append(out, strings.TrimSpace(fmt.Sprintf("%s %s %s", c.Kind, c.Action, c.Name)))
	}
	slices.Sort(out)
	return strings.Join(out, ", ")
}

// Each change is reported once, and the initial state is not reported.
func TestChangesAreReportedOnce(t *testing.T) {
	c, tracker := newCluster(), changes.Tracker{}
	web := overlay.BackendRow{Endpoint: "e", Workload: "web", Node: "n2", Used: true}
	for _, step := range []struct {
		name        string
		do          func()
		want        string
		wantMessage string // substring of one of the messages
	}{
		{"the first snapshot", func() {}, "leader changed n1", "n1 is the Raft leader"},
		{"a node joins", func() { c.join("n5", overlay.Worker) }, "node joined n5", "node n5 joined as a worker"},
		{"a role changes", func() { c.join("n5", overlay.Manager) }, "node updated n5", "n5 is now a manager"},
		{"a node leaves", func() { delete(c.nodes, "n5") }, "node left n5", "left the cluster"},
		{"this node is removed", func() { delete(c.nodes, "n4") }, "", ""},
		{"it joins", func() { c.join("n4", overlay.Worker) }, "", ""},
		{"a network is created", func() { c.networks["b"] = overlay.Network{ID: "b", NetworkSpec: overlay.NetworkSpec{Name: "blue"}} }, "network created blue", ""},
		{"it is renamed", func() { c.networks["b"] = overlay.Network{ID: "b", NetworkSpec: overlay.NetworkSpec{Name: "red"}} }, "network updated red", ""},
		{"it is removed", func() { delete(c.networks, "b") }, "network removed red", ""},
		{"a service is created", func() { c.setBackends(web) }, "backend in web, service created shop", ""},
		{"its backend fails", func() {
			c.setBackends(overlay.BackendRow{Endpoint: "e", Workload: "web", Out: "unhealthy", Detail: "tcp 80: refused"})
		}, "backend out web", "backend web of service shop is inactive: unhealthy: tcp 80: refused"},
		{"it works again", func() { c.setBackends(web) }, "backend in web", ""},
		{"it is detached", func() { c.setBackends() }, "backend out web", "detached"},
		{"the service is removed", func() { c.Services = []overlay.ServiceRow{} }, "service removed shop", ""},
		{"a node stops responding", func() { c.setPeerState("suspect", "n3") }, "", ""},
		{"after the debounce time", func() {}, "node suspected n3", ""},
		{"the node is declared dead", func() { c.setPeerState("dead", "n3") }, "", ""},
		{"after the debounce time", func() {}, "node dead n3", "heddle node rm n3"},
		{"the node starts to recover", func() { c.setPeerState("suspect", "n3") }, "", ""},
		{"after the debounce time", func() {}, "", ""},
		{"the node is alive again", func() { c.setPeerState("alive", "n3") }, "", ""},
		{"after the debounce time", func() {}, "node returned n3", "is reachable again"},
		{"a packet is lost", func() { c.setPeerState("suspect", "n3") }, "", ""},
		{"the next packet arrives", func() { c.setPeerState("alive", "n3") }, "", ""},
		{"no change", func() {}, "", ""},
		{"the leader changes", func() { c.Leader = "n2" }, "leader changed n2", ""},
	} {
		step.do()
		all := tracker.Next(c.advance(time.Second))
		if got := summarize(all); got != step.want {
			t.Errorf("%s: got %q, want %q", step.name, got, step.want)
		}
		if !slices.ContainsFunc(all, func(c changes.Change) bool { return strings.Contains(c.Sentence, step.wantMessage) }) && step.wantMessage != "" {
			t.Errorf("%s: %+v lacks %q", step.name, all, step.wantMessage)
		}
	}
}

// A normal election is not reported. A lasting loss of quorum is, with a remedy.
func TestQuorum(t *testing.T) {
	for _, tt := range []struct {
		name        string
		after       time.Duration // when the loss is reported
		do          func(*cluster)
		wantMessage []string
	}{
		{"managers are unreachable", 5 * time.Second, func(c *cluster) { c.setPeerState("dead", "n2", "n3") }, []string{"of 3, these are unreachable: n2, n3", "heddle recover", "attach and detach"}},
		{"this node is partitioned", 5 * time.Second, func(c *cluster) { c.setPeerState("dead", "n1", "n2", "n3") }, []string{"cannot reach any other node", "heddle doctor"}},
		{"the cause is unknown", 10 * time.Second, func(*cluster) {}, []string{"no Raft leader", "heddle doctor"}},
	} {
		c, tracker := newCluster(), changes.Tracker{}
		tt.do(c)
		tracker.Next(c.advance(0))
		tracker.Next(c.advance(2 * time.Second))
		c.Leader = ""
		if all := tracker.Next(c.advance(tt.after - time.Second)); summarize(all) != "" {
			t.Errorf("%s: reported a second before %v: %s", tt.name, tt.after, summarize(all))
		}
		all := tracker.Next(c.advance(time.Second))
		if summarize(all) != "quorum lost" || !all[0].Warning {
			t.Fatalf("%s: reported after %v: %s", tt.name, tt.after, summarize(all))
		}
		for _, w := range tt.wantMessage {
			if !strings.Contains(all[0].Sentence, w) {
				t.Errorf("%s: %q lacks %q", tt.name, all[0].Sentence, w)
			}
		}
		if all := tracker.Next(c.advance(time.Minute)); summarize(all) != "" {
			t.Errorf("%s: reported again: %s", tt.name, summarize(all))
		}
		c.Leader = "n1"
		if all := tracker.Next(c.advance(time.Second)); summarize(all) != "leader changed n1, quorum back" {
			t.Errorf("%s: reported after recovery: %s", tt.name, summarize(all))
		}
	}
}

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

// cluster is what a look is made of.
type cluster struct {
	changes.Look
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

func (c *cluster) is(state string, names ...string) {
	c.Peers = slices.Clone(c.Peers)
	for i := range c.Peers {
		if slices.Contains(names, c.Peers[i].Name) {
			c.Peers[i].State = state
		}
	}
}

// look is the cluster as it is some time later.
func (c *cluster) look(later time.Duration) changes.Look {
	c.At = c.At.Add(later)
	c.Facts = &overlay.Facts{Nodes: maps.Clone(c.nodes), Networks: immutable.Of(c.networks)}
	return c.Look
}

func (c *cluster) serve(backends ...overlay.BackendRow) {
	c.Services = []overlay.ServiceRow{{ID: "s", Name: "shop", Network: "blue", Backends: backends}}
}

// told is what is new, each thing as KIND ACTION NAME.
func told(all []changes.Change) string {
	var out []string
	for _, c := range all {
		out = append(out, strings.TrimSpace(fmt.Sprintf("%s %s %s", c.Kind, c.Action, c.Name)))
	}
	slices.Sort(out)
	return strings.Join(out, ", ")
}

// Each thing that happens is told once, and nothing of what was there before.
func TestStory(t *testing.T) {
	c, story := newCluster(), changes.Story{}
	web := overlay.BackendRow{Endpoint: "e", Workload: "web", Node: "n2", Used: true}
	for _, step := range []struct {
		what string
		do   func()
		want string
		says string // in one of the sentences
	}{
		{"the first look", func() {}, "leader changed n1", "n1 leads the managers"},
		{"a node joins", func() { c.join("n5", overlay.Worker) }, "node joined n5", "node n5 has joined as a worker"},
		{"a role changes", func() { c.join("n5", overlay.Manager) }, "node updated n5", "n5 is a manager now"},
		{"a node leaves", func() { delete(c.nodes, "n5") }, "node left n5", "out of the cluster"},
		{"this node is removed", func() { delete(c.nodes, "n4") }, "", ""},
		{"it joins", func() { c.join("n4", overlay.Worker) }, "", ""},
		{"a network is made", func() { c.networks["b"] = overlay.Network{ID: "b", NetworkSpec: overlay.NetworkSpec{Name: "blue"}} }, "network created blue", ""},
		{"it is renamed", func() { c.networks["b"] = overlay.Network{ID: "b", NetworkSpec: overlay.NetworkSpec{Name: "red"}} }, "network updated red", ""},
		{"it is removed", func() { delete(c.networks, "b") }, "network removed red", ""},
		{"a service is made", func() { c.serve(web) }, "backend in web, service created shop", ""},
		{"its backend fails", func() {
			c.serve(overlay.BackendRow{Endpoint: "e", Workload: "web", Out: "unhealthy", Detail: "tcp 80: refused"})
		}, "backend out web", "backend web of service shop is out of rotation: unhealthy: tcp 80: refused"},
		{"it works again", func() { c.serve(web) }, "backend in web", ""},
		{"it is detached", func() { c.serve() }, "backend out web", "detached"},
		{"the service is removed", func() { c.Services = []overlay.ServiceRow{} }, "service removed shop", ""},
		{"a node is silent", func() { c.is("suspect", "n3") }, "", ""},
		{"for a while", func() {}, "node suspected n3", ""},
		{"it is dead", func() { c.is("dead", "n3") }, "", ""},
		{"for a while", func() {}, "node dead n3", "heddle node rm n3"},
		{"it is on its way back", func() { c.is("suspect", "n3") }, "", ""},
		{"for a while", func() {}, "", ""},
		{"it is back", func() { c.is("alive", "n3") }, "", ""},
		{"for a while", func() {}, "node returned n3", "answers again"},
		{"a packet is lost", func() { c.is("suspect", "n3") }, "", ""},
		{"the next is not", func() { c.is("alive", "n3") }, "", ""},
		{"nothing", func() {}, "", ""},
		{"another leads", func() { c.Leader = "n2" }, "leader changed n2", ""},
	} {
		step.do()
		all := story.Next(c.look(time.Second))
		if got := told(all); got != step.want {
			t.Errorf("%s: told %q, want %q", step.what, got, step.want)
		}
		if !slices.ContainsFunc(all, func(c changes.Change) bool { return strings.Contains(c.Sentence, step.says) }) && step.says != "" {
			t.Errorf("%s: %+v lacks %q", step.what, all, step.says)
		}
	}
}

// An election is no news. What lasts is, with what to do about it.
func TestQuorum(t *testing.T) {
	for _, tt := range []struct {
		name  string
		after time.Duration // a second less, and it is not told
		do    func(*cluster)
		says  []string
	}{
		{"managers are gone", 5 * time.Second, func(c *cluster) { c.is("dead", "n2", "n3") }, []string{"of 3, these do not answer: n2, n3", "heddle recover", "attach and detach"}},
		{"this node is cut off", 5 * time.Second, func(c *cluster) { c.is("dead", "n1", "n2", "n3") }, []string{"reaches no other node", "heddle doctor"}},
		{"they don't agree", 10 * time.Second, func(*cluster) {}, []string{"no manager leads", "heddle doctor"}},
	} {
		c, story := newCluster(), changes.Story{}
		tt.do(c)
		story.Next(c.look(0))
		story.Next(c.look(2 * time.Second))
		c.Leader = ""
		if all := story.Next(c.look(tt.after - time.Second)); told(all) != "" {
			t.Errorf("%s: told a second before %v: %s", tt.name, tt.after, told(all))
		}
		all := story.Next(c.look(time.Second))
		if told(all) != "quorum lost" || !all[0].Bad {
			t.Fatalf("%s: told after %v: %s", tt.name, tt.after, told(all))
		}
		for _, w := range tt.says {
			if !strings.Contains(all[0].Sentence, w) {
				t.Errorf("%s: %q lacks %q", tt.name, all[0].Sentence, w)
			}
		}
		if all := story.Next(c.look(time.Minute)); told(all) != "" {
			t.Errorf("%s: told again: %s", tt.name, told(all))
		}
		c.Leader = "n1"
		if all := story.Next(c.look(time.Second)); told(all) != "leader changed n1, quorum back" {
			t.Errorf("%s: told in the end: %s", tt.name, told(all))
		}
	}
}

package cluster

import (
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// stopFollower stops a manager that is not the leader. It returns that one and the other followers.
func stopFollower(hosts []*host, leader *host) (stopped *host, running []*host) {
	followers := slices.DeleteFunc(slices.Clone(hosts), func(h *host) bool { return h == leader })
	followers[0].stopRole()
	followers[0].stopRole = nil
	return followers[0], followers[1:]
}

func (h *host) demote(other *host) error {
	managers := calls.Client{Send: h.client.Do}
	self := h.clusterState().Nodes[h.id.Node]
	_, err := RequestNodeUpdate(ctx(h.t), managers, self, other.name, overlay.NodeUpdate{Role: overlay.Worker})
	return err
}

// The response to a manager's own demotion is lost, and the next attempt comes from a worker.
func TestRepeatedSelfDemotion(t *testing.T) {
	hosts := threeManagers(t)
	h := leader(t, hosts)
	manager := h.clusterState().Nodes[h.id.Node]
	demotion := overlay.NodeUpdate{Role: overlay.Worker, Availability: overlay.Drain, Labels: map[string]string{"rack": "a4"}}
	managers := calls.Client{Send: h.client.Do}
	if _, err := RequestNodeUpdate(ctx(t), managers, manager, h.name, demotion); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the demotion on every node", func() bool {
		return !slices.ContainsFunc(hosts, func(other *host) bool {
			return other.clusterState().Nodes[h.id.Node].Role == overlay.Manager
		})
	})
	worker := h.clusterState().Nodes[h.id.Node]

	row, err := RequestNodeUpdate(ctx(t), managers, manager, h.name, demotion)
	if err != nil || row.Name != h.name || row.Role != overlay.Worker {
		t.Errorf("the repetition got %+v, %v; want the worker %s", row, err, h.name)
	}

	for _, denied := range []struct {
		name   string
		self   overlay.Node
		ref    string
		update overlay.NodeUpdate
	}{
		{"a worker's request", worker, h.name, demotion},
		{"another node", manager, leader(t, hosts).name, overlay.NodeUpdate{Role: overlay.Worker}},
		{"another label", manager, h.name, overlay.NodeUpdate{Role: overlay.Worker, Labels: map[string]string{"rack": "b1"}}},
		{"a remaining label", manager, h.name, overlay.NodeUpdate{Role: overlay.Worker, DropLabels: []string{"rack"}}},
		{"another availability", manager, h.name, overlay.NodeUpdate{Role: overlay.Worker, Availability: overlay.Active}},
	} {
		_, err := RequestNodeUpdate(ctx(t), managers, denied.self, denied.ref, denied.update)
		if overlay.KindOf(err) != overlay.Denied {
			t.Errorf("%s: got %v, want it denied", denied.name, err)
		}
	}
}

// One of three managers has just stopped. Without a second, the other could not even undo the change.
func TestDemotionKeepsTheQuorum(t *testing.T) {
	for name, remove := range map[string]func(leader, follower *host) error{
		"demote":            func(l, f *host) error { return l.demote(f) },
		"demote the leader": func(l, f *host) error { return f.demote(l) },
		"leave":             func(_, f *host) error { return f.client.Leave(ctx(f.t)) },
		"remove":            func(l, f *host) error { return l.do("DELETE", "/v1/nodes/"+f.name+"?force=1", nil, nil) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // mostly idle
			hosts := threeManagers(t)
			l := leader(t, hosts)
			stopped, running := stopFollower(hosts, l)

			err := remove(l, running[0])
			if overlay.KindOf(err) != overlay.InUse || !strings.Contains(err.Error(), "no response from "+stopped.name) {
				t.Fatalf("got %v, want a refusal that names %s", err, stopped.name)
			}
			if n := len(l.manager.state.View().Managers()); n != 3 || countVoters(l) != 3 {
				t.Fatalf("%d managers and %d voters are left, want 3", n, countVoters(l))
			}

			if err := l.demote(stopped); err != nil {
				t.Fatalf("the remedy failed: %v", err)
			}
			if err := remove(l, running[0]); err != nil {
				t.Errorf("after the remedy: %v", err)
			}
		})
	}
}

// With one of four managers down, either of two demotions is safe, but not both.
func TestConcurrentDemotionsKeepTheQuorum(t *testing.T) {
	hosts := threeManagers(t)
	l := leader(t, hosts)
	var token overlay.TokenReply
	if err := l.do("POST", "/v1/tokens", overlay.TokenRequest{Role: overlay.Manager}, &token); err != nil {
		t.Fatal(err)
	}
	hosts = append(hosts, join(t, l, "n4", token.Token))
	eventually(t, "four voters", func() bool { return countVoters(l) == 4 })
	_, running := stopFollower(hosts, l)

	var demotions sync.WaitGroup
	errs := make([]error, len(running))
	for i, h := range running {
		demotions.Go(func() { errs[i] = l.demote(h) })
	}
	demotions.Wait()

	errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
	if len(errs) != 1 || overlay.KindOf(errs[0]) != overlay.InUse {
		t.Errorf("got the errors %v, want one refusal", errs)
	}
	if err := l.do("POST", "/v1/networks", spec("blue"), nil); err != nil {
		t.Error(err)
	}
}

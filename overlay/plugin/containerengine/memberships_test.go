package containerengine

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

func (h *fakeNode) Memberships() map[string]docker.Membership {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.memberships
}

func (h *fakeNode) SaveMemberships(all map[string]docker.Membership) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.memberships = all
	return nil
}

func (*fakeNode) WasInterrupted(string) bool { return false }

func TestDroppedNetwork(t *testing.T) {
	for name, tt := range map[string]struct {
		recorded, has, interrupted, want string
		isKnown                          bool
	}{
		"one is missing":                {"a b", "b", "", "a", true},
		"the user disconnected another": {"a b", "", "b", "b", true},
		"either could be the user's":    {"a b", "", "a b", "", false},
		"no trace of the join":          {"a b", "", "", "", false},
		"the engine kept it":            {"a b", "a b", "a", "", true},
		"connected after the record":    {"a", "a", "b", "", false},
		"never recorded":                {"", "a", "a", "", false},
	} {
		container := func(networks string) (c Container) {
			for n := range strings.FieldsSeq(networks) {
				c.Networks = append(c.Networks, NetworkAttachment{Network: n, NetworkID: n})
			}
			return c
		}
		got, isKnown := droppedNetwork(container(tt.has), membershipOf(container(tt.recorded), docker.Membership{}),
			func(id string) bool { return strings.Contains(tt.interrupted, id) })
		if got != tt.want || isKnown != tt.isKnown {
			t.Errorf("%s: got %q, %t; want %q, %t", name, got, isKnown, tt.want, tt.isKnown)
		}
	}
}

func TestCanceledAttemptKeepsItsCause(t *testing.T) {
	m := docker.Membership{Error: `plugin "heddle" not found`}
	for failure, want := range map[string]string{"context canceled": m.Error, "no such file": "no such file", "": ""} {
		if got := causeOf(failure, m); got != want {
			t.Errorf("after %q, the cause is %q, want %q", failure, got, want)
		}
	}
}

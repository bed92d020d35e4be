package containerengine

import (
	"slices"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/overrides"
)

type overrideStore struct{ list overrides.List }

func (s *overrideStore) Overrides() overrides.List            { return s.list }
func (s *overrideStore) SaveOverrides(l overrides.List) error { s.list = l; return nil }

// newOverrideTest returns a stopped container with two updates, one from while the engine was down.
func newOverrideTest(t *testing.T) (*connectionTest, *overrideStore) {
	c := newConnectionTest(t, false)
	c.do("connect start stop")
	shop, engine := overrides.Network{ID: blue, Name: "shop"}, c.follower.Socket
	store := &overrideStore{overrides.List{
		{Container: overrides.Container{ID: "c", Engine: engine}, Network: shop, Change: overrides.Change{Add: []string{"a"}}},
		{Container: overrides.Container{Endpoint: "e", Name: "web", Engine: engine}, Network: shop, Change: overrides.Change{Add: []string{"b"}}},
	}}
	c.follower.Overrides = overrides.NewKeeper(store)
	return c, store
}

func TestOverrideEndsWithContainer(t *testing.T) {
	c, store := newOverrideTest(t)
	change, err := c.follower.OverrideOf(t.Context(), c.joining(), overlay.AttachRequest{})
	if err != nil || !slices.Equal(change.Add, []string{"a", "b"}) {
		t.Errorf("got %+v, %v", change, err)
	}

	c.do("remove")
	c.record()
	if err := c.follower.syncOverrides(t.Context()); err != nil || len(store.list) > 0 {
		t.Errorf("after the removal, got %+v, %v", store.list, err)
	}
}

func TestUnidentifiedContainerWaitsOnlyIfAffected(t *testing.T) {
	c, _ := newOverrideTest(t)
	unlisted := c.joining()
	unlisted.EndpointID = "other"
	if _, err := c.follower.OverrideOf(t.Context(), unlisted, overlay.AttachRequest{}); overlay.KindOf(err) != overlay.Unavailable {
		t.Errorf("got %v, want a failure that heddle retries", err)
	}
	if _, err := c.follower.OverrideOf(t.Context(), unlisted, overlay.AttachRequest{Tags: []string{"a", "b"}}); err != nil {
		t.Errorf("with the tags of all overrides, got %v", err)
	}
}

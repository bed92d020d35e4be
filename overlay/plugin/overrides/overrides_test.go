package overrides

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
)

var blue = Network{ID: "1", Name: "blue"}

func added(c Container, tag string) Override {
	return Override{Container: c, Network: blue, Change: Change{Add: []string{tag}}}
}

func TestRestartKeepsAnyUpdates(t *testing.T) {
	tags := rapid.SliceOfDistinct(rapid.SampledFrom([]string{"a", "b", "c", "d"}), rapid.ID)
	limit := rapid.SampledFrom([]*overlay.Limit{nil, {}, {Rate: 1e6}, {Rate: 2e6}})
	rapid.Check(t, func(t *rapid.T) {
		limits := func() overlay.BandwidthUpdate {
			return overlay.BandwidthUpdate{In: limit.Draw(t, "in"), Out: limit.Draw(t, "out")}
		}
		configured := overlay.AttachRequest{Tags: overlay.SortTags(tags.Draw(t, "tags")), Bandwidth: limits()}
		initial := configured.Bandwidth.Apply(overlay.Bandwidth{})
		wantTags, wantLimits := configured.Tags, initial

		var list, loaded List
		for range rapid.IntRange(1, 6).Draw(t, "updates") {
			c := Change{Add: tags.Draw(t, "add"), Bandwidth: limits()}
			c.Remove = without(tags.Draw(t, "remove"), c.Add)
			list = list.With(Override{Container: Container{ID: "c"}, Network: blue, Change: c}, wantTags)
			wantTags, wantLimits = overlay.TagRequest{Add: c.Add, Remove: c.Remove}.Apply(wantTags), c.Bandwidth.Apply(wantLimits)
		}
		if stored, err := json.Marshal(list); err != nil || json.Unmarshal(stored, &loaded) != nil {
			t.Fatalf("stored %s, %v", stored, err)
		}

		change, _ := loaded.Find("c", Network{ID: "recreated", Name: "blue"})
		got := configured
		change.Apply(&got)
		if !slices.Equal(got.Tags, wantTags) || got.Bandwidth.Apply(overlay.Bandwidth{}) != wantLimits {
			t.Fatalf("%+v does not result in %v and %v", change, wantTags, wantLimits)
		}
		isUnchanged := slices.Equal(configured.Tags, wantTags) && initial == wantLimits
		if effect := change.Effect(configured); (effect == "") != isUnchanged {
			t.Fatalf("the effect of %+v is %q", change, effect)
		}
	})
}

func TestLimitKeepsRevokedTag(t *testing.T) {
	c := Change{}.then(Change{Remove: []string{"admin"}}, []string{"admin"})
	for i := range 2 * maxRemoved {
		tag := []string{fmt.Sprint("v", i)}
		c = c.then(Change{Add: tag}, nil).then(Change{Remove: tag}, tag)
	}
	if len(c.Add) > 0 || len(c.Remove) > maxRemoved || !slices.Contains(c.Remove, "admin") {
		t.Errorf("got %+v", c)
	}
}

func TestObserveNeedsEvidence(t *testing.T) {
	for name, c := range map[string]struct {
		container            Container
		isSearched, wantKept bool
	}{
		"removed":             {Container{ID: "c", Engine: "docker"}, true, false},
		"newer than the list": {Container{ID: "c", Engine: "docker"}, false, true},
		"of another engine":   {Container{ID: "c", Engine: "podman"}, true, true},
		"never listed":        {Container{ID: "c"}, true, true},
	} {
		ids := map[Container]string{}
		if c.isSearched {
			ids[c.container] = ""
		}
		if got := (List{added(c.container, "a")}).Observe("docker", ids); (len(got) == 1) != c.wantKept {
			t.Errorf("%s: got %+v", name, got)
		}
	}
}

func TestTrimDropsOldestUntracked(t *testing.T) {
	list := List{added(Container{ID: "tracked", Engine: "docker"}, "a"), added(Container{ID: "running"}, "a")}
	for i := range maxUntracked + 1 {
		list = append(list, added(Container{ID: fmt.Sprint(i)}, "a"))
	}
	kept, dropped := list.Trim(map[string]bool{"running": true})
	if len(dropped) != 1 || dropped[0].Container.ID != "0" || kept[0].Container.ID != "tracked" {
		t.Errorf("dropped %+v, and kept %+v first", dropped, kept[0])
	}
}

type memory struct{ list List }

func (m *memory) Overrides() List            { return m.list }
func (m *memory) SaveOverrides(l List) error { m.list = l; return nil }

func TestStartWaitsForUpdate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := NewKeeper(&memory{})
		end, err := k.BeginUpdate(t.Context(), "web")
		if err != nil {
			t.Fatal(err)
		}
		go func() {
			defer end()
			synctest.Wait()
			_ = k.Modify(func(l List) List { return l.With(added(Container{ID: "c"}, "a"), nil) })
		}()
		if got, err := k.Settled(t.Context()); err != nil || len(got) != 1 {
			t.Errorf("got %+v, %v", got, err)
		}
	})
}

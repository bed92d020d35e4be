package agent

import (
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

// The event of a container's attach waits for its name, but is never lost, repeated or out of order.
func TestAttachEventHasContainerName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.grantSize = 8
		env.inodes["/c3"] = 9
		events := journal.New(100)
		env.log = slog.New(events.Handler(slog.DiscardHandler))
		a, stop := start(t, env)
		defer stop()

		named := attachIn(t, a, "docker-00000000000a", "/c1")
		attachIn(t, a, "docker-00000000000b", "/c2")
		attachIn(t, a, "docker-00000000000c", "/c3")
		description := overlay.Description{Name: "web", Endpoints: map[overlay.EndpointID]overlay.Described{named.ID: {}}}
		if err := a.Describe(t.Context(), description); err != nil {
			t.Fatal(err)
		}
		if err := detach(t.Context(), a, "docker-00000000000b", "blue"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * maxNameWait)

		var got []string
		all, _, _ := events.Read(t.Context(), journal.Position{})
		for _, e := range all {
			if e.Kind == event.Endpoint {
				got = append(got, e.Action+" "+e.Name)
			}
		}
		want := []string{
			"attached web", "attached docker-00000000000b", "detached docker-00000000000b", "attached docker-00000000000c",
		}
		if !slices.Equal(got, want) {
			t.Errorf("got events %q, want %q", got, want)
		}
	})
}

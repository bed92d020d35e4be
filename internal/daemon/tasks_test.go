//go:build linux

package daemon

import (
	"context"
	"errors"
	"slices"
	"testing"
)

// What a task uses is there until it has ended.
func TestTasksEndInTheReverseOrder(t *testing.T) {
	var ended []string
	all := tasks{failed: func(what string, err error) { t.Errorf("%s: %v", what, err) }}
	for _, name := range []string{"port", "role", "agent"} {
		all.start(name, func(ctx context.Context) error {
			<-ctx.Done()
			ended = append(ended, name)
			return ctx.Err()
		})
	}
	all.atStop(func() { ended = append(ended, "socket") })
	all.stop()
	all.stop() // does nothing more
	if want := []string{"socket", "agent", "role", "port"}; !slices.Equal(ended, want) {
		t.Errorf("ended %v, want %v", ended, want)
	}
}

func TestAFailedTaskIsTold(t *testing.T) {
	failed := make(chan string, 1)
	all := tasks{failed: func(what string, err error) { failed <- what + ": " + err.Error() }}
	all.start("port", func(context.Context) error { return errors.New("in use") })
	if got := <-failed; got != "port: in use" {
		t.Errorf("told %q", got)
	}
	all.stop()
}

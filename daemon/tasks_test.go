//go:build linux

package daemon

import (
	"context"
	"errors"
	"slices"
	"testing"
)

// A task's dependencies must keep running until it has stopped.
func TestTasksStopInReverseOrder(t *testing.T) {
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
	all.stop() // a second call does nothing
	if want := []string{"socket", "agent", "role", "port"}; !slices.Equal(ended, want) {
		t.Errorf("stop order = %v, want %v", ended, want)
	}
}

func TestTaskFailureIsReported(t *testing.T) {
	failed := make(chan string, 1)
	all := tasks{failed: func(what string, err error) { failed <- what + ": " + err.Error() }}
	all.start("port", func(context.Context) error { return errors.New("in use") })
	if got := <-failed; got != "port: in use" {
		t.Errorf("reported failure = %q", got)
	}
	all.stop()
}

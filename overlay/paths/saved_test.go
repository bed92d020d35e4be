package paths

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

func TestFailedSaveIsRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		attempts := 0
		failTwice := func(pair.Saved) error {
			if attempts++; attempts <= 2 {
				return errors.New("the disk is full")
			}
			return nil
		}
		p := &Paths{cfg: Config{Save: failTwice, Log: slog.New(slog.DiscardHandler)}, unsaved: wake.New()}
		p.current.Store(&snapshot{})
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()

		p.unsaved.Send()
		p.keepSaved(ctx.Done())
		if attempts != 3 {
			t.Errorf("got %d attempts, want 3", attempts)
		}
	})
}

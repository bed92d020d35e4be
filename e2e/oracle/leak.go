//go:build linux

package oracle

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// Underlay is a running capture of all the hosts' underlay traffic.
type Underlay struct{ captures []*watcher }

// Tap starts a capture on each host that counts the frames containing text.
func Tap(ctx context.Context, text string, hosts ...*lab.Host) (*Underlay, error) {
	u := &Underlay{}
	for _, h := range hosts {
		e, err := watch(h, probe.Args("capture", "-find", text)...)
		if err == nil {
			u.captures = append(u.captures, e)
			err = e.awaitOutput(ctx, "capturing\n")
		}
		if err != nil {
			_, _ = u.End(ctx)
			return nil, fmt.Errorf("failed to start the capture on %s: %w", h.Name(), err)
		}
	}
	return u, nil
}

// End stops the capture and returns the totals of all hosts. A dropped frame is an error, because
// it makes the result inconclusive.
func (u *Underlay) End(ctx context.Context) (all probe.Captured, err error) {
	for _, e := range u.captures {
		said, err := e.end(ctx)
		if err != nil {
			return all, err
		}
		var c probe.Captured
		if err := json.Unmarshal([]byte(strings.TrimPrefix(said, "capturing\n")), &c); err != nil {
			return all, fmt.Errorf("failed to parse the capture output of %s: %w in %q", e.h.Name(), err, said)
		}
		if c.Missed > 0 {
			return all, fmt.Errorf("the capture on %s dropped %d of %d frames", e.h.Name(), c.Missed,
				c.Frames)
		}
		all.Frames += c.Frames
		all.Found += c.Found
		all.Fragments += c.Fragments
	}
	return all, nil
}

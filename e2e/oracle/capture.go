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

// Capture is a running capture of all the hosts' underlay traffic.
type Capture struct{ captures []*backgroundProcess }

// StartCapture starts a capture on each host that counts the frames containing text.
func StartCapture(ctx context.Context, text string, hosts ...*lab.Host) (*Capture, error) {
	u := &Capture{}
	for _, h := range hosts {
		e, err := startBackground(h, probe.Args("capture", "-find", text)...)
		if err == nil {
			u.captures = append(u.captures, e)
			err = e.awaitOutput(ctx, "capturing\n")
		}
		if err != nil {
			_, _ = u.Stop(ctx)
			return nil, fmt.Errorf("failed to start the capture on %s: %w", h.Name(), err)
		}
	}
	return u, nil
}

// Stop stops the capture and returns the totals of all hosts. A dropped frame is an error, because
// it makes the result inconclusive.
func (u *Capture) Stop(ctx context.Context) (all probe.CaptureResult, err error) {
	for _, e := range u.captures {
		output, err := e.stop(ctx)
		if err != nil {
			return all, err
		}
		var c probe.CaptureResult
		if err := json.Unmarshal([]byte(strings.TrimPrefix(output, "capturing\n")), &c); err != nil {
			return all, fmt.Errorf("failed to parse the capture output of %s: %w in %q", e.h.Name(), err, output)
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

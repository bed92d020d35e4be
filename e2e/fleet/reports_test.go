//go:build linux

package fleet

import (
	"fmt"
	"testing"
	"time"
)

func TestFalseReports(t *testing.T) {
	from := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	outages := []outage{{nodes: []string{"n2"}, seenBy: []string{"n1"}, from: from, to: from.Add(time.Minute)}}
	line := func(after time.Duration, action, node string) string {
		return fmt.Sprintf("time=%s level=WARN msg=\"text\" event=\"node %s\" name=%s id=1\n",
			from.Add(after).Format("2006-01-02T15:04:05.000Z07:00"), action, node)
	}
	for _, tc := range []struct {
		name, reporter, log string
		want                int
	}{
		{"during the outage", "n1", line(time.Second, "dead", "n2"), 0},
		{"logged just after the outage", "n1", line(time.Minute+time.Second, "dead", "n2"), 0},
		{"only suspected", "n1", line(time.Second, "suspected", "n3"), 0},
		{"before the outage", "n1", line(-time.Second, "dead", "n2"), 1},
		{"long after the outage", "n1", line(2*time.Minute, "dead", "n2"), 1},
		{"other nodes", "n1", line(time.Second, "dead", "n3") + line(time.Second, "dead", "n20"), 2},
		{"reporter on the same side", "n3", line(time.Second, "dead", "n2"), 1},
		{"unknown format", "n1", "node dead: n2\n", 1},
	} {
		if got := falseReports(tc.reporter, tc.log, outages); len(got) != tc.want {
			t.Errorf("%s: got %q, want %d reports", tc.name, got, tc.want)
		}
	}
}

package journal_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

func add(j *journal.Journal, from, to int) {
	for i := from; i < to; i++ {
		j.Add(event.Event{Name: fmt.Sprint(i), Time: time.Now()})
	}
}

// names returns the names of all events after a position.
func names(j *journal.Journal, at journal.Position) (out []string, next journal.Position, lost uint64) {
	done, cancel := context.WithCancel(context.Background())
	cancel()
	for {
		events, next, n := j.Read(done, at)
		lost += n
		if len(events) == 0 {
			return out, next, lost
		}
		for _, e := range events {
			out = append(out, e.Name)
		}
		at = next
	}
}

// A slow reader learns how many events it lost, and receives all others.
func TestSlowReaderLearnsOfLostEvents(t *testing.T) {
	j := journal.New(1000)
	add(j, 0, 10)
	got, at, lost := names(j, journal.Position{})
	if fmt.Sprint(got) != "[0 1 2 3 4 5 6 7 8 9]" || lost != 0 {
		t.Fatalf("got events %s with %d lost, want 0 to 9 and none lost", got, lost)
	}
	add(j, 10, 1210)
	if got, at, lost = names(j, at); len(got) != 1000 || got[0] != "210" || lost != 200 {
		t.Errorf("%d events from %s on, %d lost; want 1000 from 210 on, 200 lost", len(got), got[0], lost)
	}
	if got, _, lost = names(j, at); len(got) > 0 || lost != 0 {
		t.Errorf("read again: %s, %d lost", got, lost)
	}
	if got, _, lost = names(j, journal.Position{}); len(got) != 1000 || lost != 0 {
		t.Errorf("from the beginning: %d events, %d lost", len(got), lost)
	}
}

func TestReadBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j, start := journal.New(10), time.Now()
		go func() {
			time.Sleep(time.Second)
			add(j, 0, 1)
		}()
		if events, _, _ := j.Read(t.Context(), journal.Position{}); len(events) != 1 || time.Since(start) != time.Second {
			t.Errorf("Read returned %d events after %v, want 1 after a second", len(events), time.Since(start))
		}
	})
}

// A position from another journal, such as one from before a restart, is interpreted by its time.
func TestPositionOfAnotherJournal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		before, after := journal.New(10), journal.New(10)
		add(before, 0, 3)
		add(after, 0, 3)
		time.Sleep(time.Second)
		add(before, 3, 4)
		_, at, _ := names(before, journal.Position{})
		time.Sleep(time.Second)
		add(after, 4, 6)
		at, err := journal.ParsePosition(at.String())
		if err != nil {
			t.Fatal(err)
		}
		if got, _, lost := names(after, at); fmt.Sprint(got) != "[4 5]" || lost != 0 {
			t.Errorf("got events %s with %d lost, want [4 5] and none lost", got, lost)
		}
	})
	for _, bad := range []string{"x", "a.b.c", "a.1", "a.1.2.3", "a.-1.2"} {
		if _, err := journal.ParsePosition(bad); overlay.KindOf(err) != overlay.Invalid {
			t.Errorf("ParsePosition(%q) = %v, want kind Invalid", bad, err)
		}
	}
}

func TestLongStringsAreTruncated(t *testing.T) {
	j := journal.New(1)
	j.Add(event.Event{Name: strings.Repeat("ä", 1<<20), Attributes: map[string]string{"reason": strings.Repeat("x", 1<<20)}})
	events, _, _ := j.Read(t.Context(), journal.Position{})
	if e := events[0]; len(e.Name) > 500 || len(e.Attributes["reason"]) != 500 || !strings.HasSuffix(e.Name, "ä…") {
		t.Errorf("kept %d and %d bytes: %.20q…", len(e.Name), len(e.Attributes["reason"]), e.Name)
	}
}

// logger returns a logger that omits timestamps.
func logger(j *journal.Journal, to io.Writer, level slog.Level) *slog.Logger {
	return slog.New(j.Handler(slog.NewTextHandler(to, &slog.HandlerOptions{
		Level: level, ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			if a.Key == slog.TimeKey {
				return slog.Attr{}
			}
			return a
		},
	})))
}

// An event produces one log entry and one journal entry. The journal ignores the log level.
func TestEventReachesLogAndJournal(t *testing.T) {
	dead := event.Event{
		Kind: event.Node, Action: "dead", ID: "ab12", Name: "n3", Scope: overlay.ScopeCluster,
		Attributes: map[string]string{"addr": "10.0.0.3"},
	}
	attached := event.Event{Kind: event.Endpoint, Action: "attached", Name: "web"}
	for _, tt := range []struct {
		level slog.Level
		want  string
	}{
		{slog.LevelDebug, `level=WARN msg="node n3 is dead" event="node dead" name=n3 id=ab12 addr=10.0.0.3
level=DEBUG msg=attached workload=web event="endpoint attached" name=web
`},
		{slog.LevelInfo, `level=WARN msg="node n3 is dead" event="node dead" name=n3 id=ab12 addr=10.0.0.3
`},
		{slog.LevelError, ""},
	} {
		var out bytes.Buffer
		j := journal.New(10)
		log := logger(j, &out, tt.level)
		log.Warn("node n3 is dead", journal.Event(dead))
		log.With("workload", "web").Info("attached", journal.Routine(attached))
		if out.String() != tt.want {
			t.Errorf("level %s: the log has\n%swant\n%s", tt.level, out.String(), tt.want)
		}
		events, _, _ := j.Read(t.Context(), journal.Position{})
		if len(events) != 2 || events[0].Name != "n3" || events[0].Time.IsZero() ||
			events[0].Scope != overlay.ScopeCluster || events[1].Name != "web" || events[1].Scope != overlay.ScopeNode {
			t.Errorf("level %s: the journal has %+v", tt.level, events)
		}
	}
}

// Repeated log entries are coalesced, but events are not.
func TestRepeatsAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		j := journal.New(10)
		log := logger(j, &out, slog.LevelInfo)
		for i := range 100 {
			log.Warn("no response; retrying", "node", "n1")
			if i%50 == 0 {
				log.Warn("no response; retrying", "node", fmt.Sprint("m", i))
				log.Info("node is flapping", journal.Event(event.Event{Kind: event.Node}))
			}
			time.Sleep(990 * time.Millisecond)
		}
		time.Sleep(time.Hour)
		synctest.Wait()
		const want = `level=WARN msg="no response; retrying" node=n1
level=WARN msg="no response; retrying" node=m0
level=INFO msg="node is flapping" event="node "
level=WARN msg="no response; retrying" node=m50
level=INFO msg="node is flapping" event="node "
level=WARN msg="no response; retrying" node=n1 repeated=60
level=WARN msg="no response; retrying" node=n1 repeated=39
`
		if out.String() != want {
			t.Errorf("the log has\n%swant\n%s", out.String(), want)
		}
		out.Reset()
		log.Warn("no response; retrying", "node", "n1")
		if !strings.Contains(out.String(), "node=n1") {
			t.Error("an entry is still suppressed after its count expired")
		}
	})
}

// lineCounter counts the lines written to it. Timers may write concurrently.
type lineCounter struct{ atomic.Int64 }

func (c *lineCounter) Write(b []byte) (int, error) {
	c.Add(int64(bytes.Count(b, []byte("\n"))))
	return len(b), nil
}

// Repeated rejections, from one host or many, flood neither the log nor the journal.
func TestRefusalsAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out lineCounter
		j := journal.New(journal.DefaultCapacity)
		log := logger(j, &out, slog.LevelInfo)
		for i := range 3000 {
			from := netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})
			for range 3 {
				journal.Refused(log, from, overlay.Errorf(overlay.Denied, "certificate belongs to another cluster"))
			}
			journal.Refused(log, from, errors.New("EOF"))
		}
		got, _, _ := names(j, journal.Position{})
		if lines := int(out.Load()); lines != 1025 || len(got) != lines {
			t.Errorf("%d lines and %d events, want 1025", lines, len(got))
		}
		time.Sleep(3 * time.Hour)
	})
}

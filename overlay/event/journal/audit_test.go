package journal_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

func change(revision int, second int64) event.Event {
	return event.Event{
		Time: time.Unix(second, 0), Kind: event.Audit, Name: fmt.Sprint("r", revision), Scope: overlay.ScopeCluster,
		Attributes: map[string]string{"revision": strconv.Itoa(revision)},
	}
}

func TestOtherEventsDoNotDisplaceAuditEvents(t *testing.T) {
	j := journal.New(1000)
	for i := range 700 { // more than a page
		j.Add(change(i+1, int64(i)))
		add(j, 0, 10)
	}
	if got, _, lost := names(j, journal.Position{}); len(got) != 1700 || got[0] != "r1" || lost != 0 {
		t.Errorf("%d events from %s on, %d lost; want 1700 from r1 on, none lost", len(got), got[0], lost)
	}

	page, err := j.Answer(t.Context(), event.Request{Last: 1002})
	if err != nil || page.Events[0].Name != "r699" {
		t.Errorf("the last 1002 events start at %s (%v), want r699", page.Events[0].Name, err)
	}
}

func TestReplayAddsOnlyNewAuditEvents(t *testing.T) {
	j := journal.New(3)
	var saved []string
	j.SaveAuditWith(func(e event.Event) { saved = append(saved, e.Name) })
	j.RestoreAudit([]event.Event{change(3, 3), change(4, 4), change(5, 5)})
	for i := 1; i <= 6; i++ {
		j.Add(change(i, int64(i)))
	}
	if got, _, _ := names(j, journal.Position{}); fmt.Sprint(got) != "[r4 r5 r6]" {
		t.Errorf("got %s, want r4 to r6", got)
	}

	j.Add(change(7, 0)) // the clock was set back
	j.Add(change(2, 8)) // a backup was restored
	if fmt.Sprint(saved) != "[r6 r7 r2]" {
		t.Errorf("saved %s, want r6, r7 and r2", saved)
	}

	j.ForgetAudit()
	if got, _, _ := names(j, journal.Position{}); len(got) > 0 {
		t.Errorf("got %s after ForgetAudit", got)
	}
}

// A manager that received a snapshot lacks changes that another has.
func TestGatheringMergesAuditTrails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := func(name string, revisions ...int) journal.Source {
			j := journal.New(journal.DefaultCapacity)
			for _, revision := range revisions {
				e := change(revision, int64(revision))
				e.Node = name
				j.Add(e)
			}
			add(j, 0, journal.DefaultCapacity)
			return journal.Source{Name: name, Manager: name[0] == 'm', Read: j.AnswerGatherer}
		}
		others := map[overlay.NodeID]journal.Source{
			"m2": source("m2", 1, 2, 3), "m3": source("m3", 3), "w1": source("w1", 4), "w2": source("w2"),
		}
		g := journal.NewGatherer(source("m1", 1, 3), func() map[overlay.NodeID]journal.Source { return others })
		defer g.Close()

		page, err := g.Answer(t.Context(), event.Request{})
		var got []string
		for _, e := range page.Events {
			if e.Kind == event.Audit {
				got = append(got, e.Node+":"+e.Name)
			}
		}
		if want := "m1:r1 m2:r2 m1:r3"; err != nil || strings.Join(got, " ") != want {
			t.Errorf("got %s (%v), want %s", got, err, want)
		}
	})
}

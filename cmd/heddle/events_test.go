package main

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay/event"
)

// Events returns the pages that the test has queued, and then empty pages.
func (d *fakeDaemon) Events(context.Context, event.Request) (out event.Page, err error) {
	if len(d.events) > 0 {
		out, d.events = d.events[0], d.events[1:]
	}
	out.Next = fmt.Sprint("left.", len(d.events), ".0")
	return out, nil
}

func sampleEvents() []event.Event {
	at := func(minutes int) time.Time { return epoch.Add(time.Duration(minutes-10) * time.Minute) }
	return []event.Event{
		{Time: at(0), Node: "n1", Kind: event.Node, Action: "joined", ID: "ab12", Name: "n3", Scope: "cluster"},
		{
			Time: at(1), Node: "n3", Kind: event.Endpoint, Action: "attached", ID: "cd34", Name: "web", Scope: "node",
			Attributes: map[string]string{"network": "blue", "addrs": "10.0.0.2"},
		},
		{Time: at(2), Node: "n1", Kind: event.Network, Action: "created", ID: "ef56", Name: "blue", Scope: "cluster"},
		{
			Time: at(3), Node: "n2", Kind: event.Node, Action: "refused", Scope: "node",
			Attributes: map[string]string{"reason": "evil\x1b[2J\nn1 node dead n2"},
		},
		{Time: at(20), Node: "n1", Kind: event.Node, Action: "dead", ID: "ab12", Name: "n3", Scope: "cluster"},
	}
}

// An action is printed in standard terms, and a filter accepts both that term and the value in JSON.
func TestEventActionTerms(t *testing.T) {
	for line, want := range map[string]string{
		"--filter kind=down":               "n1 node down n3",
		"--filter kind=dead":               "n1 node down n3",
		"--filter kind=down --format json": `"Action":"dead"`,
	} {
		d := startFake(t)
		d.events = []event.Page{{Events: []event.Event{
			{Time: epoch, Node: "n1", Kind: event.Node, Action: "dead", Name: "n3"},
		}}}
		args := append([]string{"events", "--since", "1h", "--until", "0s"}, strings.Fields(line)...)
		if _, stdout, stderr := d.exec(t.Context(), "", nil, args...); !strings.Contains(stdout, want) {
			t.Errorf("events %s printed %q and %q, want %q", line, stdout, stderr, want)
		}
	}
}

func TestEvents(t *testing.T) {
	for _, tt := range []struct {
		line string
		want string // a substring of each output line, separated by |
	}{
		{"", "joined|attached web (addrs=10.0.0.2, network=blue)|created blue|refused (reason=evil\\x1b[2J; n1 node dead n2)"},
		{"--filter kind=node", "joined|refused"},
		{"--filter kind=joined --filter kind=endpoint", "joined|attached"},
		{"--filter node=n3", "joined|attached"},
		{"--filter node=ab", "joined"},
		{"--filter network=blue", "attached|created"},
		{"--filter network=ef --filter name=blue", "created"},
		{"--filter name=web", "attached"},
		{"--filter kind!=node", "attached|created"},
		{"--format {{.Kind}}/{{.Action}}/{{.Name}}", "node/joined/n3|endpoint/attached/web|network/created/blue|node/refused/"},
	} {
		d := startFake(t)
		d.events = []event.Page{{Events: sampleEvents()[:2]}, {Events: sampleEvents()[2:]}}
		args := append([]string{"events", "--since", "1h", "--until", "0s"}, strings.Fields(tt.line)...)
		code, stdout, stderr := d.exec(t.Context(), "", nil, args...)
		lines, want := strings.Split(strings.TrimSuffix(stdout, "\n"), "\n"), strings.Split(tt.want, "|")
		if code != 0 || stderr != "" || len(lines) != len(want) {
			t.Errorf("events %s: exit %d, %q\n%s", tt.line, code, stderr, stdout)
			continue
		}
		for i, w := range want {
			if !strings.Contains(lines[i], w) {
				t.Errorf("events %s: line %d is %q, want %q", tt.line, i, lines[i], w)
			}
		}
		if request := d.takeRequests()[0]; !strings.Contains(request, "since=2030-01-02T02%3A04%3A05") {
			t.Errorf("events %s sent %s", tt.line, request)
		}
	}
}

func TestEventsAreJSONLines(t *testing.T) {
	d := startFake(t)
	d.events = []event.Page{{Events: sampleEvents()}}
	_, stdout, _ := d.exec(t.Context(), "", nil, "events", "--since", "1h", "--until", "0s", "--format", "json")
	for i, line := range strings.Split(strings.TrimSpace(stdout), "\n") {
		var e event.Event
		if err := json.Unmarshal([]byte(line), &e); err != nil || e.Action != sampleEvents()[i].Action {
			t.Errorf("line %d: %v: %s", i, err, line)
		}
	}
}

// Each reason for missing events is reported once.
func TestEventsReportsGaps(t *testing.T) {
	d := startFake(t)
	page := event.Page{Events: sampleEvents()[:1], Silent: []string{"n4"}, Alone: "no manager answers"}
	d.events = []event.Page{page, page}
	d.events[1].Lost = 12
	_, _, stderr := d.exec(t.Context(), "", nil, "events", "--since", "1h", "--until", "0s")
	const want = "heddle: no manager answers; showing only the events seen by this node\nheddle: n4: unreachable; events that happen there and that no manager sees are missing\nheddle: 12 events were dropped because they arrived faster than they were read\n"
	if stderr != want {
		t.Errorf("stderr is\n%swant\n%s", stderr, want)
	}
}

// Times are accepted in the same formats as by `docker events`.
func TestParseTime(t *testing.T) {
	now := time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)
	for text, want := range map[string]time.Time{
		"10m": now.Add(-10 * time.Minute), "1h30m": now.Add(-90 * time.Minute), "-5s": now.Add(5 * time.Second),
		"2029-12-31T23:59:58Z":        time.Date(2029, 12, 31, 23, 59, 58, 0, time.UTC),
		"2029-12-31T23:59:58.5+01:00": time.Date(2029, 12, 31, 22, 59, 58, 5e8, time.UTC),
		"2029-12-31T23:59:58":         time.Date(2029, 12, 31, 23, 59, 58, 0, time.Local),
		"2029-12-31T23:59":            time.Date(2029, 12, 31, 23, 59, 0, 0, time.Local),
		"2029-12-31":                  time.Date(2029, 12, 31, 0, 0, 0, 0, time.Local),
		"1893553445":                  time.Unix(1893553445, 0), "1893553445.25": time.Unix(1893553445, 25e7),
		"": {}, "yesterday": {}, "12:30": {}, "1.2.3": {}, "99999999999999999999": {}, "1.0000000001": {}, "1.-5": {},
	} {
		got, err := parseTime(now, "--since", text)
		if !got.Equal(want) || (err != nil) != want.IsZero() {
			t.Errorf("%q is %v, %v; want %v", text, got, err, want)
		}
	}
}

func TestEventsRejectsInvalidFilter(t *testing.T) {
	d := startFake(t)
	for _, bad := range []string{"kind=nod", "color=red", "kind"} {
		if code, _, stderr := d.exec(t.Context(), "", nil, "events", "--filter", bad); code != exitUsage || strings.Count(stderr, "\n") != 1 {
			t.Errorf("%s: exit %d, %s", bad, code, stderr)
		}
	}
}

package hook

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// world is manager a and its cluster in virtual time. Nodes a, b and c have their names as the values of the
// hook dns.
type world struct {
	Schedule
	o       Observation
	second  int
	takes   int    // seconds that a run lasts
	failure string // of the runs that end
	ends    map[string]int
	runs    []string // "SECOND NAME VALUE..."
}

// script has what happens at each second.
type script map[int]func(*world)

func newWorld() *world {
	w := &world{ends: map[string]int{}, o: Observation{
		Self: "a", Leadership: Leadership{Term: 1, HasLeader: true, IsLeader: true},
		Nodes: map[overlay.NodeID]overlay.Node{}, Ready: map[overlay.NodeID]bool{},
		Installed: map[overlay.NodeID][]string{"a": {"dns", "ip"}},
	}}
	for _, name := range []string{"c", "a", "b"} {
		id := overlay.NodeID(name)
		w.o.Nodes[id] = overlay.Node{ID: id, Name: name, Availability: overlay.Active, Labels: map[string]string{"heddle.hook.dns": name}}
		w.o.Ready[id] = true
	}
	return w
}

func (w *world) play(s script, until int) *world {
	for ; w.second <= until; w.second++ {
		if event := s[w.second]; event != nil {
			event(w)
		}
		w.o.At = time.Unix(int64(1e9+w.second), 0)
		o := w.o
		o.Nodes = maps.Clone(o.Nodes) // as in the cluster state, an observation does not change
		w.Observe(o)
		w.finishRuns()
		for _, name := range slices.Sorted(slices.Values(w.Due())) {
			w.runs = append(w.runs, fmt.Sprint(w.second, " ", name, " ", strings.Join(w.Start(name), " ")))
			w.ends[name] = w.second + w.takes
		}
		w.finishRuns()
	}
	return w
}

func (w *world) finishRuns() {
	for name, end := range w.ends {
		if end <= w.second {
			w.Finish(name, w.o.At, w.failure)
			delete(w.ends, name)
		}
	}
}

func ready(isReady bool, ids ...overlay.NodeID) func(*world) {
	return func(w *world) {
		for _, id := range ids {
			w.o.Ready[id] = isReady
		}
	}
}

func set(a overlay.Availability, ids ...overlay.NodeID) func(*world) {
	return func(w *world) {
		for _, id := range ids {
			n := w.o.Nodes[id]
			n.Availability = a
			w.o.Nodes[id] = n
		}
	}
}

func label(id overlay.NodeID, name, value string) func(*world) {
	return func(w *world) {
		n := w.o.Nodes[id]
		n.Labels, _ = overlay.Relabelled(n.Labels, nil, map[string]string{"heddle.hook." + name: value})
		w.o.Nodes[id] = n
	}
}

func fail(failure string) func(*world) { return func(w *world) { w.failure = failure } }
func takes(seconds int) func(*world)   { return func(w *world) { w.takes = seconds } }
func follow(w *world)                  { w.o.Leadership = Leadership{Term: w.o.Term + 1, HasLeader: true} }

func lead(w *world)       { w.o.Leadership = Leadership{Term: w.o.Term + 1, HasLeader: true, IsLeader: true} }
func loseLeader(w *world) { w.o.Leadership = Leadership{Term: w.o.Term} }

func installed(id overlay.NodeID, names ...string) func(*world) {
	return func(w *world) { w.o.Installed[id] = names }
}

func TestRuns(t *testing.T) {
	const first = "20 dns a b c; "
	for name, tc := range map[string]struct {
		script script
		until  int
		want   string
	}{
		"repeats":                      {nil, 800, first + "50 dns a b c; 200 dns a b c; 500 dns a b c; 800 dns a b c"},
		"a follower runs nothing":      {script{0: follow}, 400, ""},
		"a node fails and returns":     {script{25: ready(false, "b"), 40: ready(true, "b")}, 100, first + "35 dns a c; 65 dns a c; 100 dns a b c"},
		"brief failures are ignored":   {script{21: ready(false, "b"), 30: ready(true, "b"), 31: ready(false, "b"), 40: ready(true, "b")}, 50, first + "50 dns a b c"},
		"a flapping node stays out":    {script{21: ready(false, "b"), 32: ready(true, "b"), 90: ready(false, "b"), 91: ready(true, "b")}, 151, first + "31 dns a c; 61 dns a c; 151 dns a b c"},
		"gossip finds the nodes late":  {script{0: ready(false, "b", "c"), 15: ready(true, "b")}, 20, "20 dns a b"},
		"a drain and an activation":    {script{25: set(overlay.Drain, "a"), 30: set(overlay.Active, "a")}, 30, first + "25 dns b c; 30 dns a b c"},
		"a paused node serves":         {script{0: set(overlay.Pause, "a")}, 20, "20 dns a b c"},
		"a removed node leaves":        {script{25: func(w *world) { delete(w.o.Nodes, "b") }}, 25, first + "25 dns a c"},
		"never an empty list":          {script{25: set(overlay.Drain, "a", "b", "c"), 900: set(overlay.Active, "b")}, 900, first + "900 dns b"},
		"a bad value is left out":      {script{0: label("b", "dns", "-rf")}, 20, "20 dns a c"},
		"a shared value appears once":  {script{0: label("b", "dns", "c")}, 20, "20 dns a c"},
		"a label cannot name a path":   {script{0: installed("a", "dns", "../sh"), 1: label("b", "../sh", "b")}, 20, "20 dns a b c"},
		"the hook is installed late":   {script{0: installed("a"), 70: installed("a", "dns")}, 70, "70 dns a b c"},
		"a change ends the backoff":    {script{0: fail("no"), 27: set(overlay.Drain, "c")}, 27, first + "25 dns a b c; 27 dns a b"},
		"one run at a time":            {script{0: takes(20), 25: set(overlay.Drain, "c"), 30: set(overlay.Drain, "b")}, 40, first + "40 dns a"},
		"a slow hook delays no other":  {script{0: takes(170), 25: label("b", "ip", "7")}, 25, first + "25 ip 7"},
		"a new leader keeps its times": {script{0: follow, 100: ready(false, "b"), 101: loseLeader, 104: lead}, 110, "104 dns a b c; 110 dns a c"},
		"a new term runs again":        {script{25: lead}, 55, first + "25 dns a b c; 55 dns a b c"},
		"retries": {
			script{0: fail("no"), 400: fail("")},
			715,
			first + "25 dns a b c; 35 dns a b c; 55 dns a b c; 95 dns a b c; 175 dns a b c; 295 dns a b c; 415 dns a b c; 715 dns a b c",
		},
		"a manager that was cut off does not announce only itself": {
			script{21: loseLeader, 25: ready(false, "b", "c"), 100: lead, 105: ready(true, "b", "c")}, 120, first + "120 dns a b c",
		},
	} {
		t.Run(name, func(t *testing.T) {
			if got := strings.Join(newWorld().play(tc.script, tc.until).runs, "; "); got != tc.want {
				t.Errorf("got  %s\nwant %s", got, tc.want)
			}
		})
	}
}

// A deposed leader's request may land until its hook would have timed out. A later run must undo it.
func TestLateRequestIsUndone(t *testing.T) {
	const elected = 100
	runs := newWorld().play(script{0: follow, elected: lead}, 1000).runs
	for late, within := range map[int]int{1: 30, 29: 30, 31: 180, 179: 180} {
		if !slices.ContainsFunc(runs, func(run string) bool {
			var second int
			_, err := fmt.Sscan(run, &second)
			return err == nil && second > elected+late && second <= elected+within
		}) {
			t.Errorf("no run undoes a request that is %d s late within %d s of the election: %q", late, within, runs)
		}
	}
}

func TestLabels(t *testing.T) {
	for _, tc := range []struct {
		name, value string
		isValid     bool
	}{
		{"dns", "192.0.2.1,2001:db8::1", true},
		{"Float_ip-2", "srv_1-a", true},
		{"dns", "::1", true},
		{"dns", "", false},
		{"dns", "-x", false},
		{"dns", "a b", false},
		{"dns", "a\n", false},
		{"dns", "$(id)", false},
		{"dns", "a/b", false},
		{"dns", "*", false},
		{"", "a", false},
		{"..", "a", false},
		{"dns.bak", "a", false},
		{"/bin/sh", "a", false},
		{strings.Repeat("a", 65), "a", false},
	} {
		values, invalid := Labels(map[string]string{"heddle.hook." + tc.name: tc.value, "zone": "- -"})
		if _, has := values[tc.name]; has != tc.isValid || len(values)+len(invalid) != 1 {
			t.Errorf("%q=%q: got %q and %v, want valid: %v", tc.name, tc.value, values, invalid, tc.isValid)
		}
	}
}

func TestProblems(t *testing.T) {
	unlabel := func(w *world) {
		for _, n := range w.o.Nodes {
			clear(n.Labels)
		}
	}
	for name, tc := range map[string]struct {
		script script
		want   string
	}{
		"none":                    {nil, ""},
		"failure":                 {script{0: fail("401")}, "hook-failing: hook dns failed on a: 401"},
		"recovered":               {script{0: fail("401"), 22: fail("")}, ""},
		"a former leader":         {script{0: fail("401"), 22: follow}, ""},
		"missing here":            {script{0: installed("a")}, "hook-missing: manager a cannot run hook dns: no file"},
		"an older manager":        {script{0: installed("b")}, "hook-missing: manager b cannot run hook dns"},
		"not published yet":       {script{0: installed("b", "dns"), 28: label("c", "ip", "7")}, ""},
		"missing without a label": {script{0: installed("a"), 1: installed("b"), 2: unlabel}, ""},
		"bad label":               {script{0: label("b", "dns", "-x")}, `invalid-label: invalid label "heddle.hook.dns=-x", so node b is not announced`},
	} {
		var got []string
		for _, p := range newWorld().play(tc.script, 30).Problems(func(string) error { return errors.New("no file; install it") }) {
			got = append(got, fmt.Sprint(p.Code, ": ", p.Text))
		}
		if strings.Join(got, "\n") != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

// rows returns the leader's list of nodes: a, b and c.
func (w *world) rows() (rows []overlay.NodeRow) {
	for _, id := range slices.Sorted(maps.Keys(w.o.Nodes)) {
		rows = append(rows, overlay.NodeRow{ID: id, Labels: w.o.Nodes[id].Labels, Hooks: w.Of(w.o.Nodes[id])})
	}
	return rows
}

func TestAnnouncedShowsTheLastSuccess(t *testing.T) {
	rows := newWorld().play(script{0: ready(false, "c"), 21: fail("no"), 22: label("b", "dns", "")}, 40).rows()
	for i, want := range []time.Time{time.Unix(1e9+20, 0), time.Unix(1e9+20, 0), {}} {
		if got := rows[i].Hooks["dns"].Announced; !got.Equal(want) {
			t.Errorf("%s: got %v, want %v", rows[i].ID, got, want)
		}
	}
}

func TestArguments(t *testing.T) {
	w := newWorld().play(script{0: ready(false, "c")}, 19)
	check := func(when, name, want string, wantErr bool) {
		t.Helper()
		if got, err := Arguments(name, w.rows()); strings.Join(got, " ") != want || (err != nil) != wantErr {
			t.Errorf("%s: got %q, %v, want %q and an error: %v", when, got, err, want, wantErr)
		}
	}
	check("in the warm-up", "dns", "", false)
	w.play(nil, 20)
	check("after it", "dns", "a b", false)
	check("without a label", "ip", "", true)
	label("a", "ip", "7")(w)
	check("before the leader has seen a label", "ip", "", false)
	w.play(nil, 21)
	check("afterwards", "ip", "7", false)
}

func TestWait(t *testing.T) {
	drain, activate := set(overlay.Drain, "b"), set(overlay.Active, "b")
	none := func([]overlay.NodeRow) []overlay.NodeRow { return nil }
	older := func(rows []overlay.NodeRow) []overlay.NodeRow {
		return []overlay.NodeRow{{ID: "b", Labels: rows[1].Labels}}
	}
	const withdrawal, caches = "awaits: hook dns to withdraw b", "awaits: DNS caches"
	for name, tc := range map[string]struct {
		script script
		at     int
		reply  func([]overlay.NodeRow) []overlay.NodeRow // changes the leader's list
		want   string                                    // the start of the only line, or ""
	}{
		"the hook runs":        {script: script{21: takes(10), 30: drain}, at: 39, want: withdrawal},
		"caches":               {script: script{21: takes(10), 30: drain}, at: 129, want: caches},
		"done":                 {script: script{21: takes(10), 30: drain}, at: 130},
		"done for long":        {script: script{30: drain}, at: 900},
		"a run with the node":  {script: script{0: takes(10), 25: drain}, at: 35, want: withdrawal},
		"the leader starts":    {script: script{0: set(overlay.Drain, "a", "b", "c")}, at: 5, want: withdrawal},
		"a new leader":         {script: script{30: drain, 100: lead}, at: 189, want: caches},
		"a failed run with it": {script: script{0: drain, 300: fail("no"), 301: activate, 302: fail(""), 303: drain}, at: 390, want: caches},
		"the hook fails":       {script: script{21: fail("no"), 30: drain}, at: 900, want: "pending: hook dns to withdraw b (it fails"},
		"the leader lacks it":  {script: script{21: installed("a"), 30: drain}, at: 900, want: "pending: hook dns to withdraw b (it fails"},
		"the last node":        {script: script{30: set(overlay.Drain, "a", "b", "c")}, at: 30, want: "warning: not waiting for hook dns to withdraw b, because no other node serves"},
		"no leader":            {script: script{30: drain}, at: 900, reply: none, want: "pending: the Raft leader"},
		"an older leader":      {script: script{30: drain}, at: 30, reply: older, want: "warning: not waiting for hook dns to withdraw b, because the leader's version"},
		"a bad label":          {script: script{0: label("b", "dns", ""), 30: drain}, at: 30},
		"after a reboot":       {script: script{30: drain, 31: ready(false, "b"), 60: ready(true, "b"), 61: activate}, at: 119, want: "awaits: hook dns to announce b"},
		"announced again":      {script: script{30: drain, 31: ready(false, "b"), 60: ready(true, "b"), 61: activate}, at: 120},
	} {
		w := newWorld().play(tc.script, tc.at)
		rows := w.rows()
		if tc.reply != nil {
			rows = tc.reply(rows)
		}
		wait := Wait(w.o.Nodes["b"], rows)
		var got []string
		for _, line := range wait.Pending {
			got = append(got, map[bool]string{true: "awaits: ", false: "pending: "}[wait.AwaitsHook]+line)
		}
		for _, line := range wait.Warnings {
			got = append(got, "warning: "+line)
		}
		if len(got) != min(len(tc.want), 1) || !strings.HasPrefix(strings.Join(got, ""), tc.want) {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

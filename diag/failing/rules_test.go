package failing

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/problem"
)

func TestSeverity(t *testing.T) {
	const refused, slow, unanswered = datapath.Refused, datapath.Slow, datapath.Unanswered
	for name, c := range map[string]struct {
		facts
		want problem.Severity
	}{
		"no listener":              {facts{outcome: refused, cause: problem.CauseNotListening, hasWorked: true}, problem.Outage},
		"no known cause":           {facts{outcome: unanswered, cause: problem.CauseUnknown, hasWorked: true}, problem.Outage},
		"no route":                 {facts{outcome: unanswered, cause: problem.CauseNoRoute, hasWorked: true}, problem.Outage},
		"slow":                     {facts{outcome: slow, cause: problem.CauseUnknown, hasWorked: true}, ""},
		"slow outside":             {facts{outcome: slow, cause: problem.CauseOutside, hasWorked: true}, ""},
		"slow under a limit":       {facts{outcome: slow, cause: problem.CauseLimited, hasWorked: true}, problem.Outage},
		"starting":                 {facts{outcome: refused, cause: problem.CauseNotListening, hasWorked: true, hasNewHolder: true, age: startGrace}, problem.Advice},
		"starting for too long":    {facts{outcome: refused, cause: problem.CauseNotListening, hasWorked: true, hasNewHolder: true, age: startGrace + 1}, problem.Outage},
		"recreated without a tag":  {facts{outcome: refused, cause: problem.CauseDenied, hasWorked: true, hasNewHolder: true}, problem.Outage},
		"never, outside":           {facts{outcome: unanswered, cause: problem.CauseOutside}, ""},
		"never, no route":          {facts{outcome: unanswered, cause: problem.CauseNoRoute}, ""},
		"never, denied":            {facts{outcome: unanswered, cause: problem.CauseDenied}, problem.Warning},
		"never, for days":          {facts{outcome: unanswered, cause: problem.CauseDenied, age: 25 * time.Hour}, problem.Advice},
		"an outage for days":       {facts{outcome: unanswered, cause: problem.CauseDenied, hasWorked: true, age: 25 * time.Hour}, problem.Outage},
		"a dead API":               {facts{outcome: unanswered, cause: problem.CauseOutside, hasWorked: true}, problem.Warning},
		"a spare":                  {facts{outcome: refused, cause: problem.CauseNotListening, hasWorked: true, hasStandIn: true}, problem.Warning},
		"unlisted":                 {facts{outcome: refused, cause: problem.CauseNotListening, hasWorked: true, need: unlisted}, problem.Warning},
		"unlisted, never, outside": {facts{outcome: unanswered, cause: problem.CauseOutside, need: unlisted}, ""},
		"required, never, outside": {facts{outcome: unanswered, cause: problem.CauseOutside, need: required, age: 25 * time.Hour}, problem.Outage},
		"required, stalled":        {facts{outcome: slow, cause: problem.CauseOutside, hasWorked: true, need: required, isStalled: true}, problem.Outage},
		"required, long polls":     {facts{outcome: slow, cause: problem.CauseUnknown, hasWorked: true, need: required}, ""},
		"required, starting":       {facts{outcome: refused, cause: problem.CauseNotListening, hasNewHolder: true, need: required}, problem.Advice},
		"a denied spare":           {facts{outcome: unanswered, cause: problem.CauseDenied, hasWorked: true, hasStandIn: true}, problem.Outage},
	} {
		if got := c.severity(); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestJudge(t *testing.T) {
	for name, c := range map[string]struct {
		outcome datapath.Outcome
		addrs   []addrTally
		want    result
	}{
		"all fail":                       {datapath.Refused, []addrTally{{bad: 1}}, fails},
		"three quarters fail":            {datapath.Refused, []addrTally{{good: 1, bad: 3}}, fails},
		"two thirds fail":                {datapath.Refused, []addrTally{{good: 1, bad: 2}}, works},
		"happy eyeballs":                 {datapath.Unreachable, []addrTally{{bad: 9}, {bad: 9}, {bad: 9}, {good: 9}}, works},
		"a spare with a shared alias":    {datapath.Refused, []addrTally{{good: 9}, {bad: 90}}, works},
		"a busy pool beside refusals":    {datapath.Refused, []addrTally{{bad: 5, busy: 5, sound: 5}}, works},
		"an idle pool beside refusals":   {datapath.Refused, []addrTally{{bad: 5, sound: 5}}, fails},
		"abandoned while data trickles":  {datapath.Slow, []addrTally{{bad: 2, busy: 1, sound: 1}}, fails},
		"a throttled transfer":           {"", []addrTally{{busy: 1, sound: 1}}, works},
		"a stalled pool":                 {"", []addrTally{{stalled: 3}}, fails},
		"a stale socket beside new ones": {"", []addrTally{{stalled: 3}, {sound: 1}}, works},
		"a former member beside others":  {datapath.Unreachable, []addrTally{{bad: 9}, {sound: 1}}, works},
		"only closed sockets":            {"", []addrTally{{}}, untried},
	} {
		tally := tally{byAddr: map[netip.Addr]*addrTally{}, outcomes: map[datapath.Outcome]int{}}
		for i, a := range c.addrs {
			tally.byAddr[netip.AddrFrom4([4]byte{10, 0, 0, byte(i)})] = &a
			if a.bad > 0 {
				tally.outcomes[c.outcome] += a.bad
			}
		}
		if got, _, _ := tally.judge(); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestMemoryIsBounded(t *testing.T) {
	now, db := time.Unix(1e9, 0), destination{"shop", "db"}
	d := New(now, nil)
	d.memory.learn(now, "web", db, success{place: Place{Network: "shop", Name: "db", Holder: Holder{Workload: "db"}}})
	for i := range 3 * maxKnown {
		now = now.Add(time.Second)
		for _, role := range []string{"web", fmt.Sprint("job", i/8)} {
			d.memory.learn(now, role, destination{"shop", fmt.Sprint("site", i)}, success{})
		}
	}

	d.EndRound(now)
	d = New(now, d.Known())
	if d.KnownCount() != maxKnown || len(d.Known()) != maxKnown || d.memory.find("web", db) == nil {
		t.Errorf("it knows %d destinations, and db as %v", d.KnownCount(), d.memory.find("web", db))
	}
	if got := New(now.Add(knownLifetime+1), d.Known()).KnownCount(); got != 0 {
		t.Errorf("%d destinations have outlived their time", got)
	}
}

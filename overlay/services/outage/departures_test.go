package outage

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

type step func(*world)

func leaves(state overlay.Connections) step {
	return func(w *world) {
		w.tombstones["a"] = state
		w.Records = slices.DeleteFunc(slices.Clone(w.Records), func(r *overlay.Record) bool { return r.Endpoint == "a" })
	}
}

func succeeded(w *world) {
	w.Records = append(w.Records, &overlay.Record{Endpoint: "c", Owner: "b", IPs: []netip.Addr{netip.MustParseAddr("10.0.0.2")}})
}

func together(steps ...step) step {
	return func(w *world) {
		for _, s := range steps {
			s(w)
		}
	}
}

func TestProof(t *testing.T) {
	const nothing, proven, prompted = "", "proven", "prompted"
	var (
		closed, open = leaves(overlay.ConnectionsClosed), leaves(overlay.ConnectionsOpen)
		lost, untold = leaves(overlay.ConnectionsLost), leaves("")

		silent   step = func(w *world) { w.set(overlay.DataPathSilent) }
		working  step = func(w *world) { w.set(overlay.DataPathWorking) }
		anHour   step = func(w *world) { w.after(time.Hour) }
		removed  step = func(w *world) { w.removed = "a" }
		rebooted step = func(w *world) { w.boots["a"] = "second" }
		older    step = func(w *world) { w.boots["a"] = "" }
		timer    step = func(w *world) { w.networkCloseAfter = 2 * time.Hour }
		isVM     step = func(w *world) { w.Records[0].VM = true }
	)

	for name, c := range map[string]struct {
		steps []step // only the last may have a result
		want  string
	}{
		"an ordinary stop":                    {[]step{closed}, nothing},
		"an ordinary stop, and a successor":   {[]step{closed, succeeded}, nothing},
		"a replacement in one step":           {[]step{together(closed, succeeded)}, nothing},
		"a lost FIN":                          {[]step{lost}, proven},
		"a disconnect":                        {[]step{open, anHour}, nothing},
		"a disconnect, and a stop":            {[]step{open, lost}, proven},
		"a disconnect, and a successor":       {[]step{open, succeeded}, prompted},
		"a disconnect, and a boot":            {[]step{open, rebooted}, proven},
		"a disconnect, and node rm":           {[]step{open, removed}, proven},
		"a partition":                         {[]step{silent, anHour, working}, nothing},
		"a boot":                              {[]step{rebooted}, proven},
		"a boot and its tombstone":            {[]step{together(rebooted, lost)}, proven},
		"a downgrade":                         {[]step{older}, nothing},
		"node rm":                             {[]step{together(removed, untold)}, proven},
		"an older node's stop":                {[]step{untold}, nothing},
		"an older node's replacement":         {[]step{together(untold, succeeded)}, prompted},
		"an older node's boot":                {[]step{silent, working, untold}, nothing},
		"an older node's boot, with a timer":  {[]step{timer, silent, working, untold}, proven},
		"an older node's stop after an hour":  {[]step{timer, silent, working, anHour, untold}, nothing},
		"a disconnect after a partition":      {[]step{timer, silent, working, open}, nothing},
		"a migration after a partition":       {[]step{isVM, timer, silent, working, untold}, nothing},
		"a migration that has been completed": {[]step{isVM, untold, succeeded}, prompted},
	} {
		w := newWorld(0)
		var p Plan
		for i, s := range c.steps {
			if len(p.Ended) > 0 {
				t.Errorf("%s: step %d ended %+v", name, i, p.Ended)
			}
			s(w)
			p = w.after(time.Second)
		}

		got := nothing
		for _, e := range p.Ended {
			got += map[bool]string{true: proven, false: prompted}[e.IsProven]
		}
		if again := w.after(0).Ended; got != c.want || len(again) > 0 {
			t.Errorf("%s: got %q and then %+v, want %q", name, got, again, c.want)
		}
	}
}

func TestLostBackendStaysUntilItsReset(t *testing.T) {
	for _, isReused := range []bool{false, true} {
		w := newWorld(0)
		leaves(overlay.ConnectionsLost)(w)
		ended := w.after(0).Ended
		if first := w.after(0).Services[0].Backends[0]; first.Endpoint != "a" || first.Active || ended[0].Service != "db" {
			t.Fatalf("plans %+v for %+v", first, ended)
		}

		if isReused {
			succeeded(w)
		} else if !w.Done(ended) {
			t.Error("the plan does not change")
		}
		if backends := w.after(0).Services[0].Backends; len(backends) != 1 {
			t.Errorf("reused %v: %+v are left", isReused, backends)
		}
	}
}

func TestOnlyMigratingMachinesKeepTheirClients(t *testing.T) {
	for state, want := range map[overlay.Connections]int{"": 1, overlay.ConnectionsOpen: 0} {
		w := newWorld(0)
		w.Records[0].VM = true
		w.after(0)
		leaves(state)(w)
		if got := w.after(0).Migrating; len(got) != want {
			t.Errorf("%q: got %v", state, got)
		}
	}
}

func TestUndecidedDeparturesAreBounded(t *testing.T) {
	w := newWorld(0)
	w.Records = nil
	for i := range 2 * maxUndecided {
		w.Records = append(w.Records, &overlay.Record{Endpoint: overlay.EndpointID(fmt.Sprintf("%05d", i)), Owner: "a"})
	}
	w.after(0)
	w.Records = nil
	w.after(0)

	w.removed = "a"
	if ended := w.after(0).Ended; len(ended) != maxUndecided || len(w.departures.owners) > 0 {
		t.Errorf("ended %d, and still knows %v", len(ended), w.departures.owners)
	}
}

package dns

import (
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/observed"
)

// lookupTest is a server whose client "here" may append the search domain corp.test.
type lookupTest struct {
	testing.TB
	*Server
	in   zone.Input
	gate recordingGate
}

func newLookupTest(t testing.TB, upstream Upstream) *lookupTest {
	l := &lookupTest{TB: t, in: input(), gate: recordingGate{admission: Forward}}
	counts := &Counts{Search: func() []string { return []string{"corp.test"} }}
	l.Server = NewServer(upstream, counts, slog.New(slog.DiscardHandler)).WithGate(&l.gate, upstream)
	t.Cleanup(l.Close)
	l.change(func(*zone.Input) {})
	return l
}

func (l *lookupTest) change(edit func(*zone.Input)) {
	edit(&l.in)
	l.SetTable((*zone.Table)(nil).Next(l.in))
}

// enforce gives the network a policy that refuses all names to the client, and allows some to others.
func (l *lookupTest) enforce(named ...overlay.Selector) {
	l.gate.admission = Refuse
	l.change(func(in *zone.Input) {
		in.Networks[0].Policy = &overlay.NetworkPolicy{Mode: overlay.PolicyEnforce, Allow: []overlay.PolicyRule{{To: named}}}
	})
}

// ask sends queries of the form "name" or "name/TYPE", and returns the last reply's code.
func (l *lookupTest) ask(from string, queries ...string) (code int) {
	for _, query := range queries {
		name, kind, _ := strings.Cut(query+"/A", "/")
		raw, err := new(msg.Msg).SetQuestion(name+".", msg.StringToType[strings.TrimSuffix(kind, "/A")]).Pack()
		if err != nil {
			l.Fatal(err)
		}
		l.limiter = limiter{totals: l.counts} // floods must get through
		reply, _ := l.answerStreamQuery(blue, netip.MustParseAddr(from), raw)
		code = rcodeOf(reply)
	}
	return code
}

func (l *lookupTest) take() []observed.Lookups {
	for _, names := range l.counts.TakeLookups(l.table.Load()) {
		return names // only one workload asks
	}
	return nil
}

func describeLookups(all []observed.Lookups) string {
	var rows []string
	for _, l := range all {
		row := fmt.Sprintf("%s %d/%d %v", l.Name, l.Answered, l.Failed, l.Addrs)
		if l.IsDenied {
			row += " denied"
		}
		if l.IsUnanswered {
			row += " unanswered"
		}
		rows = append(rows, row)
	}
	return strings.Join(rows, "; ")
}

const here = "10.1.0.5"

func TestLookupsAreCounted(t *testing.T) {
	upstream := newTestServer(t, func(w msg.ResponseWriter, q *msg.Msg) {
		switch question := q.Question[0]; {
		case question.Name == "broken.test.":
			failWith(msg.RcodeServerFailure)(w, q)
		case question.Qtype == msg.TypeA && slices.Contains([]string{"api.test.", "wiki.corp.test."}, question.Name):
			answerWith("192.0.2.1")(w, q)
		default:
			failWith(msg.RcodeNameError)(w, q)
		}
	}).server.upstream

	for _, c := range []struct {
		name, queries, want string
		prepare             func(*lookupTest)
	}{
		{name: "both families", queries: "here HERE.heddle.internal/AAAA", want: "here 2/0 [10.1.0.5 fd00::5]"},
		{name: "an empty reply", queries: "four four/AAAA four/AAAA", want: "four 1/0 [10.1.0.6]"},
		{name: "other types", queries: "gone/SRV gone/TXT"},
		{name: "no holder", queries: "db.heddle.internal db db/AAAA", want: "db 0/3 []"},
		{name: "a server that fails IPv6", queries: "api.test api.test/AAAA", want: "api.test 1/0 [192.0.2.1]"},
		{name: "a server failure", queries: "broken.test", want: "broken.test 0/1 [] unanswered"},
		{name: "a search ends locally", queries: "four.corp.test four", want: "four 1/0 [10.1.0.6]"},
		{name: "a search ends outside", queries: "wiki wiki.heddle.internal wiki.corp.test", want: "wiki.corp.test 1/0 [192.0.2.1]"},
		{name: "a search for a full name", queries: "api.test.heddle.internal api.test.corp.test api.test", want: "api.test 1/0 [192.0.2.1]"},
		{name: "not a search", queries: "four.test four", want: "four 1/0 [10.1.0.6]; four.test 0/1 []"},
		{name: "a policy", queries: "api.test db", want: "api.test 0/1 [] denied; db 0/1 [] denied", prepare: func(l *lookupTest) { l.enforce() }},
		{name: "missing records", queries: "db db.heddle.internal", prepare: func(l *lookupTest) {
			l.change(func(in *zone.Input) { in.Networks[0].Fetching = true })
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := newLookupTest(t, upstream)
			if c.prepare != nil {
				c.prepare(l)
			}
			l.ask(here, strings.Fields(c.queries)...)
			if got := describeLookups(l.take()); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}

			l.ask("10.1.0.7", "four") // the host
			if again := l.counts.TakeLookups(l.table.Load()); len(again) > 0 {
				t.Errorf("the second call returned %v", again)
			}
		})
	}
}

func TestFloodLeavesRepeatedNames(t *testing.T) {
	for _, spellings := range [][]string{{"%d"}, {"%d", "%d/AAAA", "%d.heddle.internal"}, {"%d", "%d"}} {
		l := newLookupTest(t, nil)
		l.enforce()
		next := 0
		for period := range 3 {
			for range 10 {
				for range 100 {
					for _, s := range spellings {
						l.ask(here, fmt.Sprintf("n"+s, next))
					}
					next++
				}
				l.ask(here, "db")
			}

			all := l.take()
			i := slices.IndexFunc(all, func(l observed.Lookups) bool { return l.Name == "db" })
			if len(all) > maxNames || i < 0 || period > 0 && all[i].Failed != 10 {
				t.Fatalf("%v, period %d: got %s", spellings, period, describeLookups(all))
			}
		}

		l.change(func(in *zone.Input) { in.Local = nil })
		if l.take(); len(l.counts.lookups.clients) > 0 {
			t.Error("a workload that has gone is still remembered")
		}
	}
}

func TestOnlyExternalNamesAreLoggedAsRefused(t *testing.T) {
	l := newLookupTest(t, nil)
	l.enforce(overlay.Selector{Kind: overlay.SelectDNS, Name: "intranet"})
	l.ask(here, "four", "web")
	l.take()
	l.take()
	l.change(func(in *zone.Input) { in.Local = slices.Delete(in.Local, 1, 2) })
	l.Server.counts.FormerNames.Store(&map[string]bool{"saved": true})

	for name, isLogged := range map[string]bool{
		"four": false, "four.corp.test": false, "saved": false, "never-seen": true,
		"intranet": true, "four.test": true, "wiki.corp.test": true, "web.corp.test": true,
	} {
		l.gate.calls = nil
		if code := l.ask(here, name); code != msg.RcodeNameError || len(l.gate.calls) > 0 != isLogged {
			t.Errorf("%s got code %d and the calls %q", name, code, l.gate.calls)
		}
	}
}

func FuzzAnswerAddrs(f *testing.F) {
	m := new(msg.Msg).SetQuestion("a.test.", msg.TypeA)
	for _, line := range []string{"a.test. 5 CNAME b.test.", "b.test. 5 A 192.0.2.1", "b.test. 5 TXT abc", "b.test. 5 AAAA fd00::1"} {
		rr, _ := msg.NewRR(line)
		m.Answer = append(m.Answer, rr)
	}
	for _, m.Compress = range []bool{false, true} {
		raw, _ := m.Pack()
		if got := slices.Collect(answerAddrs(raw)); !slices.Equal(got, ips("192.0.2.1", "fd00::1")) {
			f.Errorf("got %v", got)
		}
		for size := headerSize; size < len(raw); size++ {
			f.Add(raw[:size])
		}
	}

	f.Fuzz(func(t *testing.T, raw []byte) {
		if len(raw) >= headerSize && len(slices.Collect(answerAddrs(raw))) > int(recordCount(raw, answerSection)) {
			t.Error("more addresses than records")
		}
	})
}

// BenchmarkCountLookup measures what BenchmarkAnswer leaves out. It runs after the reply was sent.
func BenchmarkCountLookup(b *testing.B) {
	l := newLookupTest(b, nil)
	client := clientOf(l.in, blue, here)
	raw, _ := new(msg.Msg).SetQuestion("here.heddle.internal.", msg.TypeA).Pack()
	reply, q, _ := answer(client, raw, true)
	b.ReportAllocs()
	for b.Loop() {
		l.countLookup(client, q, reply)
	}
}

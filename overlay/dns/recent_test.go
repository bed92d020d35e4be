package dns

import (
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	msg "github.com/miekg/dns"
)

func TestRecentReplies(t *testing.T) {
	const one, other = "db. 600 A 172.18.0.2", "db. 600 A 172.18.0.3"
	for name, tt := range map[string]struct {
		answers  []string // in rotation
		rcode    int
		before   func(*Epoch)
		between  func(*Epoch)
		isReused bool
	}{
		"one address":       {answers: []string{one}, isReused: true},
		"no such type":      {answers: []string{""}, isReused: true},
		"alias":             {answers: []string{"db. 5 CNAME a.\na. 5 A 192.0.2.1"}, isReused: true},
		"two addresses":     {answers: []string{one + "\n" + other}},
		"rotation":          {answers: []string{one, other}},
		"TTL 0":             {answers: []string{"db. 0 CNAME a.\na. 5 A 192.0.2.1"}},
		"unknown name":      {answers: []string{""}, rcode: msg.RcodeNameError},
		"Swarm task":        {answers: []string{"db. 600 A 10.0.0.5"}},
		"a second later":    {answers: []string{one}, between: func(*Epoch) { time.Sleep(time.Second) }},
		"replaced":          {answers: []string{one}, between: func(e *Epoch) { e.HostChanged = time.Now() }},
		"renamed":           {answers: []string{one}, between: func(e *Epoch) { e.Renames++ }},
		"during its change": {answers: []string{one}, before: func(e *Epoch) { e.HostChanged = time.Now() }},
	} {
		synctest.Test(t, func(t *testing.T) {
			var epoch Epoch
			recent := Recent{Epoch: func() (Epoch, bool) { return epoch, true }, MayBeRemote: netip.MustParsePrefix("10.0.0.0/24").Contains}
			asked := 0
			for _, change := range []func(*Epoch){tt.before, nil, tt.between} {
				if change != nil {
					change(&epoch)
				}
				q := new(msg.Msg).SetQuestion("db.", msg.TypeA)
				raw, _ := q.Pack()
				_, err := recent.reply(raw, func() ([]byte, error) {
					asked++
					return replyWithRecords(t, q, tt.rcode, tt.answers[asked%len(tt.answers)]).Pack()
				})
				if err != nil {
					t.Fatal(err)
				}
			}
			if want := map[bool]int{true: 2, false: 3}[tt.isReused]; asked != want {
				t.Errorf("%s: the resolver got %d of 3 queries, want %d", name, asked, want)
			}
		})
	}
}

func replyWithRecords(t *testing.T, q *msg.Msg, rcode int, records string) *msg.Msg {
	r := new(msg.Msg).SetRcode(q, rcode)
	for line := range strings.Lines(records) {
		rr, err := msg.NewRR(line)
		if err != nil {
			t.Fatal(err)
		}
		r.Answer = append(r.Answer, rr)
	}
	return r
}

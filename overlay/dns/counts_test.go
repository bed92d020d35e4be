package dns

import (
	"testing"
	"time"

	msg "github.com/miekg/dns"
)

// Each query is counted once as local or forwarded, and also as a failure if it got no answer.
func TestQueriesAreCounted(t *testing.T) {
	var c Counts
	reply := func(code int) []byte {
		b, err := (&msg.Msg{MsgHdr: msg.MsgHdr{Response: true, Rcode: code}}).Pack()
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	for _, code := range []int{msg.RcodeSuccess, msg.RcodeNameError, msg.RcodeServerFailure} {
		c.addLocal(time.Now(), reply(code))
	}
	c.addForwarded(time.Now().Add(-time.Second), nil)
	c.addForwarded(time.Now(), errNoServer)
	c.dropped.Add(1)
	q := c.Stats()
	if q.Own.Count != 3 || q.Partial != 1 || q.Forwarded.Count != 2 || q.Forwarded.Within[500*time.Millisecond] != 1 ||
		q.Unanswered != 1 || q.Dropped != 1 {
		t.Errorf("got %+v, want 3 local and 2 forwarded queries, and one of each failure", q)
	}
}

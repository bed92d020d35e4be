package agent

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
)

func TestRepeatedAttachAddsDNS(t *testing.T) {
	a, _ := start(t, newFakeEnv())
	r := job()
	r.Host = true
	before := mustAttach(t, a, r)

	r.DNS = true
	if e := mustAttach(t, a, r); !e.DNS || e.ID != before.ID || e.IPv4 != before.IPv4 {
		t.Errorf("got %+v, want --dns on %+v", e, before)
	}
	r.DNS = false
	if reply := attachReply(t, a, r); !reply.Endpoint.DNS || !strings.Contains(fmt.Sprint(reply.Warnings), "keeps --dns in") {
		t.Errorf("got %+v, want --dns and a warning", reply)
	}
}

func TestOlderHostEndpointsAreRepublished(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env, r := newFakeEnv(), job()
		r.Host = true
		a, stop := start(t, env)
		mustAttach(t, a, r)
		stop()
		before := record(t, env.published[len(env.published)-1])
		stored := &env.saved.Records[0].Signed
		stored.Body = bytes.Replace(stored.Body, []byte(`"host"`), []byte(`"unknown"`), 1)

		start(t, env)
		synctest.Wait()
		if after := record(t, env.published[len(env.published)-1]); !after.Host || after.Number <= before.Number {
			t.Errorf("after an upgrade, the record is %+v", after)
		}
	})
}

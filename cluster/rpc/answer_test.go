package rpc

import (
	"net/http"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

func (s *fakeBackend) Revision() uint64 { return s.StateFor("").Revision }

// The partitioned manager's heartbeats stay healthy, so only the other's answer can end its stream.
func TestWatcherFollowsTheManagerThatAnswered(t *testing.T) {
	c := newCluster(t)
	cutOff := newStub()
	cutOff.leader = nodeID(99)
	bad, good := c.serve(overlay.Manager, cutOff), c.serve(overlay.Manager, newStub())
	first := &overlay.ClusterState{V: 1, Level: 1, Place: place, Revision: 3}
	w, _ := watching(t, c.node(overlay.Worker), &disk{}, first, bad, good)
	eventually(t, "the first source", func() bool { id, _ := w.Source(); return id == bad.at().ID })

	good.put(4, overlay.Node{ID: nodeID(1)})
	if _, err := w.Client.Grant(t.Context(), GrantRequest{Network: "blue"}); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the revision of the answer", func() bool { return w.ClusterState().Revision == 4 })
}

func TestBetterSource(t *testing.T) {
	for name, tc := range map[string]struct {
		answer Answer
		want   overlay.NodeID
	}{
		"the source lags":       {Answer{"other", 4}, "other"},
		"an older manager":      {Answer{"other", 0}, "other"},
		"the source is current": {Answer{"other", 3}, ""},
		"the source answered":   {Answer{"source", 4}, ""},
		"this node answered":    {Answer{"self", 4}, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := idle(WatcherConfig{Self: "self", Client: NewClient("self", nil, nil)}, &overlay.ClusterState{Revision: 3})
			w.Client.lastAnswer.Store(&tc.answer)
			w.Client.responded.Send()

			switched := make(chan struct{})
			time.AfterFunc(time.Second, func() { close(switched) })
			if got := w.awaitBetterSource(t.Context(), "source", switched); got != tc.want {
				t.Errorf("%s: the better source is %q, want %q", name, got, tc.want)
			}
		})
	}
}

func TestForwardedAnswerHasTheLeadersRevision(t *testing.T) {
	c := newCluster(t)
	leader, lagging := c.serve(overlay.Manager, newStub()), newStub()
	leader.put(7, overlay.Node{ID: nodeID(1)})
	lagging.leader = leader.at().ID
	c.at = map[overlay.NodeID]netip.AddrPort{leader.at().ID: leader.at().Control}
	follower := c.serve(overlay.Manager, lagging)
	client, closeClient := follower.client(c.node(overlay.Worker))
	defer closeClient()

	resp, err := client.Do(t.Context(), http.MethodDelete, "/v1/services/web", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if got, want := AnswerOf(resp), (Answer{follower.at().ID, 7}); got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

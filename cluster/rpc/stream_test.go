package rpc

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Rapid changes are batched, and heartbeats are still sent between them.
func TestWatchBatchesChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, out := newStub(), httptest.NewRecorder()
		ctx, cancel := context.WithTimeout(t.Context(), 5100*time.Millisecond)
		defer cancel()
		go func() {
			for rev := range uint64(5000) {
				s.put(rev+1, overlay.Node{ID: nodeID(1)})
				time.Sleep(time.Millisecond)
			}
		}()
		watch(out, httptest.NewRequestWithContext(ctx, "GET", pathWatch, nil), s, nodeID(1), overlay.Hello{}, &streams{}, nil)
		body := out.Body.String()
		deltas, beats := strings.Count(body, `{"delta"`), strings.Count(body, `{"beat"`)
		if last := strings.Contains(body, ":5000"); deltas > 300 || beats < 5 || !last {
			t.Errorf("5,000 changes in 5 s: %d deltas, %d heartbeats, last change sent: %v", deltas, beats, last)
		}
	})
}

// A manager with many streams sends a burst of joins in a few deltas, without missing heartbeats.
func TestManyStreamsCollectJoins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, out, all := newStub(), httptest.NewRecorder(), &streams{}
		all.open.Store(500)
		ctx, cancel := context.WithTimeout(t.Context(), 7500*time.Millisecond)
		defer cancel()
		go func() {
			for i := range 500 {
				s.put(uint64(i+1), overlay.Node{ID: nodeID(i + 2)})
				time.Sleep(10 * time.Millisecond)
			}
		}()
		watch(out, httptest.NewRequestWithContext(ctx, "GET", pathWatch, nil), s, nodeID(1), overlay.Hello{}, all, nil)
		sent := out.Body.String()
		deltas, beats := strings.Count(sent, `{"delta"`), strings.Count(sent, `{"beat"`)
		if last := strings.Contains(sent, string(nodeID(501))); deltas > 5 || beats < 7 || !last {
			t.Errorf("500 joins in 5 s: %d deltas, %d heartbeats, last join sent: %v", deltas, beats, last)
		}
		if d := all.pauseAfter(overlay.Delta{Networks: []overlay.Network{{}}}); d != 0 {
			t.Errorf("a stream pauses for %v after a new network", d)
		}
	})
}

// Streams share the encoding of equal deltas, but not of different ones at the same revision.
func TestDeltaIsEncodedOnce(t *testing.T) {
	var e deltaEncoder
	encode := func(node int) []byte {
		line, err := e.encode(overlay.Delta{V: 1, Revision: 7, Nodes: []overlay.Node{{ID: nodeID(node)}}})
		if err != nil || !strings.Contains(string(line), string(nodeID(node))) {
			t.Fatalf("node %d: %s, %v", node, line, err)
		}
		return line
	}
	first := encode(1)
	encode(2)
	if again := encode(1); &again[0] != &first[0] {
		t.Error("an equal delta was encoded again")
	}
}

package gossip

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/gossip/table"
	"github.com/heddle-net/heddle/overlay"
)

// logBuffer captures log output.
type logBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(b)
}

func (l *logBuffer) has(parts ...string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(strings.Split(l.b.String(), "\n"), func(line string) bool {
		return !slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(line, p) })
	})
}

// An oversized frame is rejected before it is read, and the log names the sender and the limit.
func TestOversizedFrameIsRejected(t *testing.T) {
	log := &logBuffer{}
	a, b := node(t, nodeA, true), nodeWith(t, nodeB, true, slog.New(slog.NewTextHandler(log, nil)))
	c, err := a.wire.Dial(t.Context(), hostPort(b.Advertised()), nodeB)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Write(binary.BigEndian.AppendUint32(nil, maxFrame+1)); err != nil {
		t.Fatal(err)
	}
	waitUntil(t, "the warning is logged", func() bool {
		return log.has("level=WARN", "from="+string(nodeA), fmt.Sprintf("(%d bytes); at most %d", maxFrame+1, maxFrame))
	})
}

// A frame of empty elements would take fifty times its size when decoded.
func TestFrameOfEmptyElementsIsRejected(t *testing.T) {
	b := []byte(`{"v":1,"kind":"nodes","from":"` + string(nodeA) + `","nodes":[{}` + strings.Repeat(",{}", 1<<20) + `]}`)
	if _, err := decode(b); overlay.KindOf(err) != overlay.Exhausted || !strings.Contains(err.Error(), "at most one per 16") {
		t.Errorf("decode returned %v, want an error that names the limit", err)
	}
}

// A frame is large enough for the biggest clusters: a node that knows 1,000 nodes and is in 10,000
// networks, each with two other participants.
func TestLargeClusterDigestFitsInFrame(t *testing.T) {
	f := frame{V: frameVersion, Kind: kindAsk, From: nodeA, NodeNumbers: map[overlay.NodeID]uint64{}}
	under := lease(t, nodeA)
	for i := range 10_000 {
		d := table.Digest{}
		for _, id := range []overlay.NodeID{nodeA, nodeB, nodeC} {
			d[id] = overlay.Version{Incarnation: 1, Number: 100_000}
		}
		f.Networks = append(f.Networks, part{Network: overlay.NetworkID(fmt.Sprintf("%032x", i)), Digest: d, Lease: &under})
	}
	for i := range 1000 {
		f.NodeNumbers[nodeID(i)] = 1
	}
	b, err := json.Marshal(f)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%d bytes", len(b))
	if g, err := decode(b); len(b) > maxFrame || err != nil || len(g.Networks) != len(f.Networks) {
		t.Errorf("%d bytes, limit %d: %v", len(b), maxFrame, err)
	}
	for _, id := range slices.Collect(maps.Keys(f.NodeNumbers)) { // the shortest possible elements
		f.NodeNumbers[id] = 0
	}
	f.Networks = nil
	if b, err = json.Marshal(f); err == nil {
		_, err = decode(b)
	}
	if err != nil {
		t.Error(err)
	}
}

// A node that opens streams and sends nothing does not block other nodes' exchanges.
func TestIdleStreamsDoNotBlockExchanges(t *testing.T) {
	t.Parallel()
	a, b, c := node(t, nodeA, true), node(t, nodeB, true), node(t, nodeC, true)
	for range 40 {
		s, err := a.wire.Dial(t.Context(), hostPort(b.Advertised()), nodeB)
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
	}
	waitUntil(t, "some are refused", func() bool { return b.Counters()["exchanges refused: "+string(overlay.Exhausted)] > 0 })
	c.AddNodes([]overlay.SignedNode{b.SignedNodes()[nodeB]})
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	if err := c.exchange(ctx, nodeB, exchangeDialTimeout); err != nil {
		t.Error(err)
	}
}

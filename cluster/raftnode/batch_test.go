package raftnode

import (
	"sync"
	"testing"
)

func TestProposalsShareWrites(t *testing.T) {
	const clients, each = 64, 10
	g := newGroup(t, 1)
	g.startAll()
	m, ctx := g.leader(), g.ctx()
	var all sync.WaitGroup
	for range clients {
		all.Go(func() {
			for range each {
				if _, err := m.Propose(ctx, []byte("a")); err != nil {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
	if n := m.Times.Writes.Counts().Count; n > clients*each/4 {
		t.Errorf("%d proposals took %d writes", clients*each, n)
	}
}

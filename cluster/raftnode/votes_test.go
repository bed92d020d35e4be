package raftnode

import "testing"

// One manager is down while another becomes a voter. After the leader fails, the two are a majority.
// Only the new voter has every entry, so the other must vote for it.
func TestManagerVotesForPromotionThatItMissed(t *testing.T) {
	for name, wasLearner := range map[string]bool{"known as a non-voter": true, "unknown": false} {
		t.Run(name, func(t *testing.T) {
			g := newGroup(t, 3)
			g.startAll()
			leader, absent, replaced := g.members[0], g.members[1], g.members[2]
			promoted := g.add()
			promoted.open()
			promoted.run()
			if wasLearner {
				if err := leader.AddLearner(g.ctx(), promoted.Self, promoted.port.Addr()); err != nil {
					t.Fatal(err)
				}
			}
			g.propose("a")
			absent.wait("the first command", func() bool { return len(absent.state.all()) == 1 })

			absent.shutdown()
			if err := g.leader().AddVoter(g.ctx(), promoted.Self, promoted.port.Addr()); err != nil {
				t.Fatal(err)
			}
			if err := g.leader().Remove(g.ctx(), replaced.Self); err != nil {
				t.Fatal(err)
			}
			replaced.shutdown()
			g.propose("b")
			promoted.shutdown() // or the leader would transfer leadership to it
			leader.shutdown()

			for _, m := range []*member{absent, promoted} {
				m.open()
				m.run()
			}
			g.propose("c")
			g.expectCommands([]string{"a", "b", "c"})
		})
	}
}

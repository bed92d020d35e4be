package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

// compareEvery is between two looks at what the other managers have said.
const compareEvery = 10 * time.Second

// hearTime is how long a node that comes back waits for facts while others hear what it holds.
const hearTime = 2 * time.Second

// histories compares what this manager says with what the others say, and with what nodes have
// heard.
type histories struct {
	*voters
	holders *rpc.Holders

	setBack atomic.Bool

	mu    sync.Mutex
	later map[overlay.NodeID]uint64 // revisions that nodes had, and this manager had not
}

// History is api.Source's.
func (h *histories) History(entry uint64) rpc.History {
	at, digest := h.state.DigestAt(entry)
	return rpc.History{Entry: at, Digest: digest}
}

// compare ends this manager when its state is not that of the others.
func (h *histories) compare(ctx context.Context) error {
	tick := time.NewTicker(compareEvery)
	defer tick.Stop()
	for {
		leader := h.raft.LeaderChanged()
		select {
		case <-ctx.Done():
			return nil
		case <-leader:
		case <-tick.C:
		}
		if err := h.agree(ctx); err != nil {
			h.Log.Error("compare the managers' states; trying again", "err", err)
		}
	}
}

// agree asks the others what they have said up to an entry that all have, and has this manager
// stand still if it is the one that says something else.
func (h *histories) agree(ctx context.Context) error {
	managers := h.state.View().Managers()
	if len(managers) == 1 {
		h.remember(ctx)
		return nil
	}
	own := h.History(math.MaxUint64)
	if own.Digest == "" {
		return nil
	}
	said := h.ask(ctx, managers, own.Entry)
	for _, s := range said {
		own = h.History(min(own.Entry, s.Entry))
	}
	said = h.ask(ctx, managers, own.Entry)
	if !outvoted(own, said, h.raft.Leader(), len(managers)) {
		return nil
	}
	var name string
	for _, m := range managers {
		if m.ID == h.Self {
			name = m.Name
		}
	}
	return h.raft.StandStill(fmt.Sprintf("after entry %d of their log its state is not that of the others; `heddle node demote %s`, then `heddle node promote %s`, gives it theirs (where no manager leads, after `heddle recover` on another one)", own.Entry, name, name))
}

// remember looks at what this node itself has heard of its only manager, whose log alone may have
// been set back.
func (h *histories) remember(ctx context.Context) {
	w, is := h.Holder.(rpc.Witness)
	if !is || h.WasSetBack() {
		return
	}
	if held, err := w.Held(ctx, math.MaxUint64); err == nil { // else the node is starting
		_ = h.Meet(ctx, h.Self, rpc.History{Entry: held.Revision})
	}
}

// ask asks the other managers what they have said up to an entry. Those that don't answer are left
// out.
func (h *histories) ask(
	ctx context.Context, managers []overlay.Node, entry uint64,
) map[overlay.NodeID]rpc.History {
	said := map[overlay.NodeID]rpc.History{}
	var mu sync.Mutex
	var asked sync.WaitGroup
	for _, m := range managers {
		if m.ID == h.Self {
			continue
		}
		asked.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, askTime)
			defer cancel()
			if s, err := h.holders.History(ctx, m.ID, entry); err == nil {
				mu.Lock()
				defer mu.Unlock()
				said[m.ID] = s
			}
		})
	}
	asked.Wait()
	return said
}

// outvoted says whether a manager is the one that is wrong: more than half of all have said one
// other thing, or, where there are two, the leader has.
func outvoted(
	own rpc.History, said map[overlay.NodeID]rpc.History, leader overlay.NodeID, all int,
) bool {
	count := map[string]int{}
	for id, s := range said {
		if !own.Differs(s) {
			continue
		}
		count[s.Digest]++
		if 2*count[s.Digest] > all || (all == 2 && id == leader) {
			return true
		}
	}
	return false
}

// Meet is api.Source's. Where this is the only manager, a node that has heard something else of it
// knows more than its disk.
func (h *histories) Meet(ctx context.Context, node overlay.NodeID, has rpc.History) error {
	v := h.state.View()
	if has.Entry == 0 || overlay.EpochOf(has.Entry) != overlay.EpochOf(v.Revision) {
		h.hear(ctx, node, has.Entry)
		return nil // it is told everything
	}
	mine, only := h.History(has.Entry), len(v.Managers()) == 1
	if only && mine.Entry < has.Entry { // its log may lead there
		ctx, cancel := context.WithTimeout(ctx, askTime)
		defer cancel()
		if err := h.Led(ctx); err != nil {
			return err
		}
		mine = h.History(has.Entry)
	}
	switch {
	case mine.Entry == has.Entry && !mine.Differs(has):
		return nil
	case only && (mine.Entry == has.Entry || h.raft.Stats().Last < has.Entry):
		h.setBack.Store(true)
		return overlay.Errorf(overlay.Unavailable, "node %s has heard more of this manager than it knows: it takes that over first", node.Short())
	case mine.Entry == has.Entry:
		h.Log.Warn("a node has heard other things of the managers than these; it is told everything anew", "node", node, "revision", has.Entry)
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.later == nil {
		h.later = map[overlay.NodeID]uint64{}
	}
	h.later[node] = has.Entry
	return nil
}

// WasSetBack says that this is the only manager, and that a node has heard more of it than it
// knows: its disk was set back. It goes on by Recover.
func (h *histories) WasSetBack() bool { return h.setBack.Load() }

// hear takes over what a node holds of an earlier epoch that this history lacks: it did not answer
// when a manager went on alone.
func (h *histories) hear(ctx context.Context, node overlay.NodeID, entry uint64) {
	end, known := h.state.Ended(overlay.EpochOf(entry))
	if !known || entry <= end {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, hearTime)
	defer cancel()
	held, err := h.holders.Held(ctx, node, end)
	if err == nil && held.Revision == 0 {
		err = errors.New("its build does not tell")
	}
	var revision uint64
	if err == nil {
		addUpdates(ctx, h.holders, node, end, &held)
		revision, err = h.Client.Learn(ctx, rpc.Late{Node: node, Held: held})
	}
	if err != nil {
		h.Log.Warn("a node was away when the last epoch ended, and what it holds can't be taken over: others may get its addresses", "node", node, "err", err)
		return
	}
	if revision > 0 {
		select {
		case <-h.state.Changed(revision - 1):
		case <-ctx.Done():
		}
	}
}

// Learn is api.Backend's.
func (h *histories) Learn(ctx context.Context, l rpc.Late) (revision uint64, err error) {
	c := state.Learn{Node: l.Node, Held: l.Held}
	c.Held.Told = nil // what was removed since is not known from who was away
	if h.state.Level() < overlay.CoexistenceLevel {
		c.Held.Settings, c.Held.Checkpoint = nil, overlay.Signed{}
	}
	r, news, err := h.state.TryLearn(c)
	if len(r.Reverted) > 0 {
		h.Log.Warn("a node that was unreachable during recovery holds changes that were reverted",
			"node", l.Node, "reverted", r.Reverted)
	}
	if err != nil || !news {
		return 0, err
	}
	h.Log.Warn("a node was away when the last epoch ended; what it holds is taken over", "node",
		l.Node, "learned", r.Learned, "updated", r.Updated, "lost", r.Lost)
	c.Held.Networks = maps.Clone(c.Held.Networks)
	for _, n := range h.state.View().Networks() { // they were needed only for the comparison
		delete(c.Held.Networks, n.ID)
	}
	done, err := propose[state.NodeResult](ctx, h.consensus, "learn", c)
	return done.Revision, err
}

// Ahead are the nodes that have heard more of the managers than these know now.
func (h *histories) Ahead() (nodes []overlay.NodeID) {
	newest := h.raft.Stats().Last
	h.mu.Lock()
	defer h.mu.Unlock()
	for id, revision := range h.later {
		if revision > newest {
			nodes = append(nodes, id)
		} else {
			delete(h.later, id)
		}
	}
	return nodes
}
